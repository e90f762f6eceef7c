"""Sends large states between nodes, with a longer timeout and, if necessary, in parts.

A write is rejected if the siblings of its key would not fit into a message. But several
simultaneous writes, each small enough, can exceed the limit together, and acknowledged writes must
be sendable.

    put    the parts are sent in `ReplicaPutPart`; the receiver stores the state when it is complete
    get    the reply gives the size of the state, and `ReplicaGetPart` fetches it, part by part

The parts are byte ranges of the encoded state, and are meaningless on their own. Splitting the
state into smaller valid states would be incorrect: one of them could mark an old value as replaced
while another carried the new value. A replica that received only the first would return neither
value.

Even the largest state is sent within the time limit for messages, `timeout_s_max`
(`tombstones/collector.py` relies on this). Only a repair over a slow link may take longer
(`slow_links/`).
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from typing import Any

from msgspec.structs import astuple

from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import NodeId
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from dynamo.errors import BadRequest, DynamoError, Overloaded, PeerLost
from dynamo.node.calls import DONE, Send
from dynamo.node.part import Handlers, IncomingCall, Part, immediate_handler
from dynamo.node.peers.outgoing import FollowUps, OutgoingCall
from dynamo.node.transfers.staging import TRANSFER_BYTES_MAX, StagingArea
from dynamo.rpc.caller import OnReply
from dynamo.rpc.connection import BYTES_PER_S_MIN as BYTES_PER_S_MIN
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done, Reply, Request
from dynamo.rpc.messages.replicas import (
    CopyAfterHintWait,
    CopyPartReply,
    CopyReply,
    LargeCopyAfterHintWait,
    LargeCopyReply,
    ReplicaGet,
    ReplicaGetPart,
    ReplicaPut,
    ReplicaPutPart,
)
from dynamo.rpc.server import Respond

STATE_BYTES_MAX = TRANSFER_BYTES_MAX
"""The largest state that is received in parts."""

READS_MAX = 4
"""How many attempts are made to read a large state in parts. Each change restarts the read."""

_VERSION_BYTES = 8


class SizeCheckedCallback(partial[None]):
    """The `on_reply` of a `ReplicaGet` whose sender decides whether a large state is fetched."""

    accepts_size: Callable[[int], bool]


class LargeStateTransfer:
    """Sends and fetches the states that are larger than `plain_bytes_max`."""

    def __init__(
        self,
        send: Send,
        *,
        part_bytes_max: int,
        timeout_s_max: float,
        can_split_repairs: Callable[[NodeId], bool] = lambda _node: False,
    ) -> None:
        """Create the transfer.

        Args:
            send: sends a request to a peer.
            part_bytes_max: maximum size of a state that is sent in one part.
            timeout_s_max: time limit for any message.
            can_split_repairs: whether `send` itself splits the repairs that it sends to a peer.
        """
        self._send = send
        self._can_split_repairs = can_split_repairs
        self._part_bytes_max = part_bytes_max
        self.plain_bytes_max = min(part_bytes_max, USUAL_TIMEOUT_BYTES_MAX)
        large_replies = LargeCopyReply, LargeCopyAfterHintWait
        self.follow_ups: FollowUps = dict.fromkeys(large_replies, self._fetch_parts)
        self._timeout_s_max = timeout_s_max
        self._numbers: Iterator[int] = count(1)

    def fits_one_message(self, state: bytes) -> bool:
        """Whether an encoded state is small enough to be sent in one message."""
        return len(state) <= self._part_bytes_max

    def _timeout_s(self, timeout_s: float, size_bytes: int) -> float:
        """Scale `timeout_s`, the timeout for a small state, to a state of this size."""
        return max(timeout_s, min(timeout_s + size_bytes / BYTES_PER_S_MIN, self._timeout_s_max))

    def _send_until(
        self, node: NodeId, until_s: float, request: Request[Any], on_reply: OnReply[Any]
    ) -> None:
        remaining_s = until_s - _now_s()
        if remaining_s > 0:
            self._send(node, request, remaining_s, on_reply)
        else:
            late = PeerLost(f"timed out before all parts of a key state were sent to {node}")
            on_reply(node, late)

    def _send_repair(
        self, node: NodeId, timeout_s: float, request: Request[Any], on_reply: OnReply[Any]
    ) -> None:
        self._send(node, request, timeout_s, on_reply, Lane.BACKGROUND)

    # -- writing ---------------------------------------------------------------------------------

    def put(self, call: OutgoingCall) -> None:
        """Send a `ReplicaPut`. The call gets one reply, as if there was only one message."""
        node = call.node
        key, state, stands_in_for, epoch, stamp = astuple(call.request)
        timeout_s = self._timeout_s(call.timeout_s, len(state))
        call.placement_sends_left = 0  # each message is retried by itself
        if self.fits_one_message(state) or (
            call.lane is Lane.BACKGROUND and self._can_split_repairs(node)
        ):
            self._send(node, call.request, timeout_s, call.receive, call.lane)
            return
        until_s = _now_s() + timeout_s
        number = next(self._numbers)

        def send_part(offset: int) -> None:
            end = offset + self._part_bytes_max

            def stored(node: NodeId, reply: Reply | DynamoError) -> None:
                if isinstance(reply, Done) and end < len(state):
                    send_part(end)
                else:
                    call.receive(node, reply)

            data = state[offset:end]
            part = ReplicaPutPart(
                key, stands_in_for, number, offset, len(state), data, epoch, stamp
            )
            self._send_until(node, until_s, part, stored)

        send_part(0)

    # -- reading ---------------------------------------------------------------------------------

    def _fetch_parts(self, call: OutgoingCall, reply: LargeCopyReply) -> None:
        """Fetch the state whose size a peer has given in reply to a `ReplicaGet`."""
        node = call.node
        on_reply = call.on_reply
        if type(on_reply) is SizeCheckedCallback and not on_reply.accepts_size(reply.size_bytes):
            on_reply(node, Overloaded("the read has to wait for memory"))
            return
        fetch_s = self._timeout_s(call.timeout_s, reply.size_bytes)
        # The last part confirms the earlier ones, so a repair needs only a limit for each part.
        if call.lane is Lane.BACKGROUND:
            send_part = partial(self._send_repair, node, fetch_s)
        else:
            send_part = partial(self._send_until, node, _now_s() + fetch_s)
        if type(reply) is LargeCopyAfterHintWait:
            on_reply = partial(_add_awaited_hints, reply.awaited_hints, on_reply)
        self._fetch(send_part, call.request, READS_MAX, on_reply)

    def _fetch(
        self,
        send_part: Callable[[ReplicaGetPart, OnReply[CopyPartReply]], None],
        request: ReplicaGet,
        reads: int,
        on_reply: OnReply[Any],
        parts: tuple[CopyPartReply, ...] = (),
    ) -> None:
        """Fetch the rest of a state, restarting if it changes. Makes at most `reads` attempts.

        The callback must not refer to itself, since a reference cycle would keep the state alive.
        """
        offset = sum(len(part.data) for part in parts)

        def received(node: NodeId, reply: CopyPartReply | DynamoError) -> None:
            if isinstance(reply, DynamoError):
                on_reply(node, reply)
                return
            fetched = (*parts, reply)
            fetched_bytes = offset + len(reply.data)
            is_unchanged = reply.version == fetched[0].version
            if is_unchanged and fetched_bytes == reply.size_bytes:
                on_reply(node, CopyReply(b"".join(part.data for part in fetched), reply.may_lack))
            elif is_unchanged and reply.data and fetched_bytes < STATE_BYTES_MAX:
                self._fetch(send_part, request, reads, on_reply, fetched)
            elif reads > 1:
                self._fetch(send_part, request, reads - 1, on_reply)
            else:
                on_reply(
                    node,
                    PeerLost(f"key state changed too often while it was being read from {node}"),
                )

        message = ReplicaGetPart(
            request.key, request.stands_in_for, offset, request.epoch, request.ballot
        )
        send_part(message, received)


def _add_awaited_hints(
    awaited_hints: str, on_reply: OnReply[Any], node: NodeId, reply: Reply | DynamoError
) -> None:
    if type(reply) is CopyReply:
        reply = CopyAfterHintWait(reply.data, reply.may_lack, awaited_hints)
    on_reply(node, reply)


class LargeStateRequestHandler(Part):
    """Handles peers' requests to read or store a key's state, in several parts if it is large."""

    def __init__(
        self,
        held: Callable[[ReplicaGet], CopyReply],
        store: Callable[[ReplicaPut, Respond], None],
        staging: StagingArea,
        *,
        part_bytes_max: int,
    ) -> None:
        """`held` reads this node's state of a key, and `store` stores a fully received state."""
        self._read_state = held
        self._store = store
        self._part_bytes_max = part_bytes_max
        self._plain_bytes_max = min(part_bytes_max, USUAL_TIMEOUT_BYTES_MAX)
        self._staging = staging

    def handlers(self) -> Handlers:
        return {
            ReplicaGet: immediate_handler(self._get),
            ReplicaGetPart: immediate_handler(self.answer_part_request),
            ReplicaPutPart: self._put_part,
        }

    def _put_part(self, part: ReplicaPutPart, incoming: IncomingCall) -> None:
        state = self._add_part(part, incoming)
        if state is None:
            incoming.respond(DONE)
        else:
            whole = ReplicaPut(part.key, state, part.stands_in_for, stamp=part.stamp)
            self._store(whole, incoming.respond)

    def _add_part(self, part: ReplicaPutPart, incoming: IncomingCall) -> bytes | None:
        """Add a part. Returns the state when it is complete.

        Raises:
            BadRequest: the state is too large, or earlier parts are missing.
            Overloaded: there is not enough memory for another state.
        """
        name = (incoming.node, part.transfer)
        if part.offset == 0:  # a restarted peer numbers its transfers from 1 again
            self._staging.reserve(name, part.size_bytes, incoming.deadline_s - _now_s())
        staged = self._staging.get(name)
        if staged is None or len(staged.data) != part.offset or not part.data:
            raise BadRequest(f"key state is missing the parts before offset {part.offset}")
        staged.data += part.data
        if len(staged.data) < staged.size_bytes:
            return None
        self._staging.drop(name)
        return bytes(staged.data)

    def _get(self, request: ReplicaGet) -> CopyReply | LargeCopyReply:
        held = self._read_state(request)
        if request.version_only or len(held.data) <= self._plain_bytes_max:
            return held
        return LargeCopyReply(len(held.data))

    def answer_part_request(self, request: ReplicaGetPart) -> CopyPartReply:
        """Return the part of a state that a peer has requested."""
        held = self._read_state(
            ReplicaGet(
                request.key,
                stands_in_for=request.stands_in_for,
                version_only=False,
                ballot=request.ballot,
            )
        )
        state = held.data
        offset = max(request.offset, 0)
        data = state[offset : offset + self._part_bytes_max]
        digest = hashlib.blake2b(clock_of(state) if state else b"", digest_size=_VERSION_BYTES)
        return CopyPartReply(data, len(state), digest.digest(), held.may_lack)


def _now_s() -> float:
    return asyncio.get_running_loop().time()

"""Gives a large state a longer timeout, and has it sent in pieces if it exceeds a message.

    put    the timeout of a `ReplicaPut` grows with its state
    get    the reply to a `ReplicaGet` gives only the size, and `ReplicaGetPart` fetches the state

A write is rejected if the siblings of its key would not fit into a message. But several
simultaneous writes, each small enough, can exceed the limit together, and acknowledged writes must
be sendable. Such an *oversized* state travels in pieces on any link (`slow_links/calls.py`).

Splitting the state into smaller valid states would be incorrect: one of them could mark an old
value as replaced while another carried the new value. A replica that received only the first would
return neither value.

Even the largest state is sent within the time limit for messages, `timeout_s_max`
(`tombstones/collector.py` relies on this). Only a repair in pieces may take longer.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from dynamo.core.ids import NodeId
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from dynamo.errors import DynamoError, Overloaded
from dynamo.node.calls import Send
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.node.peers import level_14_parts
from dynamo.node.peers.outgoing import FollowUps, OutgoingCall
from dynamo.node.transfers.staging import StagingArea
from dynamo.rpc.caller import OnReply
from dynamo.rpc.connection import BYTES_PER_S_MIN
from dynamo.rpc.messages.replicas import (
    WHOLE_STATE,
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


class SizeCheckedCallback(partial[None]):
    """The `on_reply` of a `ReplicaGet` whose sender decides whether a large state is fetched."""

    accepts_size: Callable[[int], bool]


class LargeStateTransfer:
    """Sends and fetches the states that are larger than `plain_bytes_max`."""

    def __init__(
        self, send: Send, send_in_pieces: Send, *, message_bytes_max: int, timeout_s_max: float
    ) -> None:
        """A state above `message_bytes_max` is oversized. No timeout exceeds `timeout_s_max`."""
        self.plain_bytes_max = min(message_bytes_max, USUAL_TIMEOUT_BYTES_MAX)
        large_replies = LargeCopyReply, LargeCopyAfterHintWait
        self.follow_ups: FollowUps = dict.fromkeys(large_replies, self._fetch)
        self._send = send
        self._send_in_pieces = send_in_pieces
        self._message_bytes_max = message_bytes_max
        self._timeout_s_max = timeout_s_max

    def fits_one_message(self, size_bytes: int) -> bool:
        """Whether an encoded state of this size can be sent in one message."""
        return size_bytes <= self._message_bytes_max

    def _timeout_s(self, timeout_s: float, size_bytes: int) -> float:
        """Scale `timeout_s`, the timeout for a small state, to a state of this size."""
        return max(timeout_s, min(timeout_s + size_bytes / BYTES_PER_S_MIN, self._timeout_s_max))

    def put(self, call: OutgoingCall) -> None:
        """Send a `ReplicaPut`."""
        size_bytes = len(call.request.state)
        timeout_s = self._timeout_s(call.timeout_s, size_bytes)
        call.placement_sends_left = 0  # `send` retries by itself, with the longer timeout
        send = self._send if self.fits_one_message(size_bytes) else self._send_in_pieces
        send(call.node, call.request, timeout_s, call.receive, call.lane)

    def _fetch(self, call: OutgoingCall, size: LargeCopyReply) -> None:
        """Fetch the state whose size a peer has given in reply to a `ReplicaGet`."""
        on_reply = call.on_reply
        if type(on_reply) is SizeCheckedCallback and not on_reply.accepts_size(size.size_bytes):
            on_reply(call.node, Overloaded("the read has to wait for memory"))
            return
        fits = self.fits_one_message(size.size_bytes)
        send = self._send if fits else self._send_in_pieces
        get: ReplicaGet = call.request
        offset = 0 if fits else WHOLE_STATE
        request = ReplicaGetPart(get.key, get.stands_in_for, offset, get.epoch, get.ballot)
        timeout_s = self._timeout_s(call.timeout_s, size.size_bytes)
        on_state = partial(_reply_with_state, size, on_reply)
        reader = level_14_parts.PartReader(self._send, request, timeout_s, on_state, call.lane)
        send(call.node, request, timeout_s, reader.receive, call.lane)


def _reply_with_state(
    size: LargeCopyReply, on_reply: OnReply[Any], node: NodeId, state: CopyPartReply | DynamoError
) -> None:
    if isinstance(state, DynamoError):
        on_reply(node, state)
    elif type(size) is LargeCopyAfterHintWait:
        on_reply(node, CopyAfterHintWait(state.data, state.may_lack, size.awaited_hints))
    else:
        on_reply(node, CopyReply(state.data, state.may_lack))


class LargeStateRequestHandler(Part):
    """Handles peers' requests to read a key's state, in two steps if it is large."""

    def __init__(
        self,
        held: Callable[[ReplicaGet], CopyReply],
        store: Callable[[ReplicaPut, Respond], None],
        staging: StagingArea,
        *,
        message_bytes_max: int,
    ) -> None:
        """`held` reads this node's state of a key. Only level 14 needs `store` and `staging`."""
        self._read_state = held
        self._receive_part = partial(level_14_parts.receive_part, staging, store)
        self._message_bytes_max = message_bytes_max
        self._plain_bytes_max = min(message_bytes_max, USUAL_TIMEOUT_BYTES_MAX)

    def handlers(self) -> Handlers:
        return {
            ReplicaGet: immediate_handler(self._get),
            ReplicaGetPart: immediate_handler(self._get_state),
            ReplicaPutPart: self._receive_part,
        }

    def _get(self, request: ReplicaGet) -> CopyReply | LargeCopyReply:
        held = self._read_state(request)
        if request.version_only or len(held.data) <= self._plain_bytes_max:
            return held
        return LargeCopyReply(len(held.data))

    def _get_state(self, request: ReplicaGetPart) -> CopyPartReply:
        held = self._read_state(
            ReplicaGet(
                request.key, request.stands_in_for, version_only=False, ballot=request.ballot
            )
        )
        if request.offset <= WHOLE_STATE:
            return CopyPartReply(held.data, len(held.data), b"", held.may_lack)
        return level_14_parts.cut_part(held, request.offset, self._message_bytes_max)

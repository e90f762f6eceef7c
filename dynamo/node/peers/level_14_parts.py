"""Exchanges oversized states with release 0.15.0, which splits them into parts.

That release sends a state that exceeds a message as a series of `ReplicaPutPart`, and both requests
and serves it as a series of `ReplicaGetPart`. This release sends such a state in pieces
(`slow_links/`). Delete this module once `LEVEL_MIN` exceeds 14.

The parts are byte ranges of the encoded state. A read starts again if the state changes meanwhile.
"""

import asyncio
import hashlib
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, DynamoError, PeerLost
from dynamo.node.calls import DONE, Send
from dynamo.node.part import IncomingCall
from dynamo.node.transfers.staging import TRANSFER_BYTES_MAX, StagingArea
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.replicas import (
    CopyPartReply,
    CopyReply,
    ReplicaGetPart,
    ReplicaPut,
    ReplicaPutPart,
)
from dynamo.rpc.server import Respond

READS_MAX: Final = 4
"""How many attempts are made to read a state in parts."""

_VERSION_BYTES: Final = 8


def receive_part(
    staging: StagingArea,
    store: Callable[[ReplicaPut, Respond], None],
    part: ReplicaPutPart,
    incoming: IncomingCall,
) -> None:
    """Stage a part, and store the state once it is complete.

    Raises:
        BadRequest: the state is too large, or earlier parts are missing.
        Overloaded: there is not enough memory for another state.
    """
    name = (incoming.node, part.transfer)
    if part.offset == 0:  # a restarted peer numbers its transfers from 1 again
        kept_s = incoming.deadline_s - asyncio.get_running_loop().time()
        staging.reserve(name, part.size_bytes, kept_s)
    staged = staging.get(name)
    if staged is None or len(staged.data) != part.offset or not part.data:
        raise BadRequest(f"key state is missing the parts before offset {part.offset}")
    staged.data += part.data
    if len(staged.data) < staged.size_bytes:
        incoming.respond(DONE)
        return
    staging.drop(name)
    whole = ReplicaPut(part.key, bytes(staged.data), part.stands_in_for, stamp=part.stamp)
    store(whole, incoming.respond)


def cut_part(held: CopyReply, offset: int, bytes_max: int) -> CopyPartReply:
    """The part of a state that begins at `offset`."""
    state = held.data
    digest = hashlib.blake2b(clock_of(state) if state else b"", digest_size=_VERSION_BYTES)
    data = state[offset : offset + bytes_max]
    return CopyPartReply(data, len(state), digest.digest(), held.may_lack)


class PartReader:
    """Fetches the remaining parts if a peer replies with only the first part of a state."""

    def __init__(
        self,
        send: Send,
        request: ReplicaGetPart,
        timeout_s: float,
        on_reply: OnReply[CopyPartReply],
        lane: Lane,
    ) -> None:
        """The arguments are those of the first request. `on_reply` gets the whole state."""
        self._send = send
        self._request = request
        self._timeout_s = timeout_s
        self._on_reply = on_reply
        self._lane = lane
        self._clock_s = asyncio.get_running_loop().time
        self._until_s = self._clock_s() + timeout_s
        self._reads_left = READS_MAX
        self._parts: list[CopyPartReply] = []

    def receive(self, node: NodeId, reply: CopyPartReply | DynamoError) -> None:
        """Handle the reply to the first request, or to a later one."""
        if isinstance(reply, DynamoError):
            self._on_reply(node, reply)
            return
        parts = self._parts
        parts.append(reply)
        fetched_bytes = sum(len(part.data) for part in parts)
        is_unchanged = reply.version == parts[0].version
        if is_unchanged and fetched_bytes == reply.size_bytes:
            self._on_reply(node, replace(reply, data=b"".join(part.data for part in parts)))
        elif is_unchanged and reply.data and fetched_bytes < TRANSFER_BYTES_MAX:
            self._request_part(node, fetched_bytes)
        elif self._reads_left > 1:
            self._reads_left -= 1
            parts.clear()
            self._request_part(node, 0)
        else:
            text = f"key state changed too often while it was being read from {node}"
            self._on_reply(node, PeerLost(text))

    def _request_part(self, node: NodeId, offset: int) -> None:
        # The last part confirms the earlier ones, so a repair needs only a limit for each part.
        is_repair = self._lane is Lane.BACKGROUND
        timeout_s = self._timeout_s if is_repair else self._until_s - self._clock_s()
        if timeout_s > 0:
            request = replace(self._request, offset=offset)
            self._send(node, request, timeout_s, self.receive, self._lane)
        else:
            self._on_reply(node, PeerLost(f"timed out before {node} sent all parts of a key state"))

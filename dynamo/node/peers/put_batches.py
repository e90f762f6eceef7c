"""Sends the small writes to one primary from one event loop iteration as a single message.

They would share a TCP segment and a commit anyway, so none waits longer. Batching saves framing,
checking, timing and acknowledging each write separately.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence, Sized
from typing import Any

from msgspec.structs import astuple

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, PeerLost, PeerUnreachable
from dynamo.node.calls import DONE, Send
from dynamo.rpc.caller import OnReply
from dynamo.rpc.failures import to_error, to_failed
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done, Failed, Reply, Request
from dynamo.rpc.messages.replicas import (
    KEYS_MAX,
    HintPuts,
    PutsFailed,
    ReplicaPut,
    ReplicaPuts,
)

log = logging.getLogger(__name__)

BATCH_BYTES_MAX = 256 * 2**10


class _PutBatch:
    """Writes to one node that share a placement epoch and a lane."""

    __slots__ = ("callbacks", "epoch", "lane", "puts", "size_bytes", "until_s")

    def __init__(self, epoch: int, lane: Lane, until_s: float) -> None:
        self.epoch = epoch
        self.lane = lane
        self.until_s = until_s
        self.size_bytes = 0
        self.puts: list[ReplicaPut] = []
        self.callbacks: list[OnReply[Any]] = []

    def on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        replies = split_batch_reply(reply, len(self.callbacks))
        for on_reply, own in zip(self.callbacks, replies, strict=True):
            try:
                on_reply(node, own)
            except Exception:  # the other writes of the batch must still get their replies
                log.exception("reply callback failed", extra={"peer": node})


class ReplicaPutBatcher:
    """Batches the replica writes to each peer. Hints and other requests are sent unchanged."""

    def __init__(
        self,
        me: NodeId,
        send: Send,
        *,
        state_bytes_max: int,
        repair_bytes: Callable[[NodeId, int], int] = lambda _node, bytes_max: bytes_max,
    ) -> None:
        """`state_bytes_max` is the size of the largest state that fits into one message.

        `repair_bytes` reduces the size limit for a batch of repairs to what a node's link allows.
        """
        self._repair_bytes = repair_bytes
        self._me = me
        self._send = send
        self._bytes_max = min(state_bytes_max, BATCH_BYTES_MAX)
        self._loop = asyncio.get_running_loop()
        self._open: dict[NodeId, _PutBatch] = {}

    def send(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Send a request. A batch uses the timeout of its first write."""
        if type(request) is not ReplicaPut or request.stands_in_for or node == self._me:
            self._send(node, request, timeout_s, on_reply, lane)
            return
        size_bytes = len(request.key) + len(request.state)
        bytes_max = self._bytes_max
        if lane is Lane.BACKGROUND:
            bytes_max = self._repair_bytes(node, bytes_max)
        batch = self._open.get(node)
        if (
            batch is None
            or batch.epoch != request.epoch
            or batch.lane is not lane
            or batch.size_bytes + size_bytes > bytes_max
            or len(batch.puts) >= KEYS_MAX
        ):
            if batch is not None:
                self._send_batch(node, batch)
            elif not self._open:
                self._loop.call_soon(self._flush)
            batch = self._open[node] = _PutBatch(request.epoch, lane, self._loop.time() + timeout_s)
        batch.size_bytes += size_bytes
        batch.puts.append(request)
        batch.callbacks.append(on_reply)

    def _flush(self) -> None:
        batches = self._open
        self._open = {}
        for node, batch in batches.items():
            self._send_batch(node, batch)

    def _send_batch(self, node: NodeId, batch: _PutBatch) -> None:
        # A pause of this process counts against the timeout, as time on the network does.
        remaining_s = batch.until_s - self._loop.time()
        puts = batch.puts
        if remaining_s <= 0:
            late = PeerUnreachable(f"timed out before the request was sent to {node}")
            self._loop.call_soon(batch.on_reply, node, late)
        elif len(puts) == 1:
            self._send(node, puts[0], remaining_s, batch.callbacks[0], batch.lane)
        else:
            keys = [put.key for put in puts]
            states = [put.state for put in puts]
            request = make_put_message(keys, states, "", batch.epoch, [put.stamp for put in puts])
            self._send(node, request, remaining_s, batch.on_reply, batch.lane)


def make_put_message(
    keys: list[bytes], states: list[bytes], stands_in_for: str, epoch: int, stamps: list[bytes]
) -> ReplicaPut | ReplicaPuts | HintPuts:
    """The smallest message that carries these writes. `stamps` may be empty."""
    if len(keys) == 1:
        return ReplicaPut(keys[0], states[0], stands_in_for, epoch, stamps[0] if stamps else b"")
    stamps = stamps if any(stamps) else []
    if stands_in_for:
        return HintPuts(keys, states, stands_in_for, epoch, stamps)
    return ReplicaPuts(keys, states, epoch, stamps)


def join_batch_replies(outcomes: Sequence[Done | DynamoError]) -> Done | PutsFailed:
    """Combine one reply per write into the reply to a batch."""
    failed = {
        at: to_failed(outcome)
        for at, outcome in enumerate(outcomes)
        if isinstance(outcome, DynamoError)
    }
    if not failed:
        return DONE
    codes = [failure.code for failure in failed.values()]
    texts = [failure.text for failure in failed.values()]
    return PutsFailed(list(failed), codes, texts, [failure.definite for failure in failed.values()])


def split_batch_reply(reply: Reply | DynamoError, count: int) -> list[Done | DynamoError]:
    """Split the reply to a batch into one reply per write."""
    if not isinstance(reply, PutsFailed):
        return [reply if isinstance(reply, DynamoError) else DONE] * count
    columns: tuple[Sized, ...] = astuple(reply)
    if len(set(map(len, columns))) != 1 or not all(0 <= at < count for at in reply.positions):
        return [PeerLost("malformed reply to a write batch")] * count
    replies: list[Done | DynamoError] = [DONE] * count
    for position, code, text, definite in zip(*astuple(reply), strict=True):
        replies[position] = to_error(Failed(code, text, "", 0, 0, definite))
    return replies

"""Combines the writes to one node from one event loop iteration into a single message.

They would share a TCP segment and a commit anyway, so none waits longer. Batching saves framing,
checking, timing and acknowledging each write separately.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from functools import partial
from itertools import repeat
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, PeerLost, PeerUnreachable
from dynamo.node.calls import DONE, Send
from dynamo.rpc.caller import OnReply
from dynamo.rpc.failures import to_error, to_failed
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import ANY_EPOCH, Done, Failed, Reply, Request
from dynamo.rpc.messages.replicas import (
    KEYS_MAX,
    HintPuts,
    PutsFailed,
    ReplicaPut,
    ReplicaPuts,
)

log = logging.getLogger(__name__)

BATCH_BYTES_MAX = 256 * 2**10

Put = tuple[bytes, bytes, bytes, OnReply[Any]]
"""An encoded key, its state, its Paxos stamp or b"", and the callback for the reply."""

_Slot = tuple[NodeId, NodeId | None]


class _Queue(Struct):
    """The writes to one node, in one role, that share a placement epoch and a lane."""

    puts: list[Put]
    timeout_s: float
    lane: Lane
    sends_stamps: bool


class ReplicaPutBatcher:
    """Queues replica writes and hints until they are flushed. A batch has its first timeout."""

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
        self._queues: dict[tuple[_Slot, int, bool], _Queue] = {}
        self._waiting_since_s: float | None = None

    def send(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Send a write in the next event loop iteration, and any other request now."""
        if type(request) is ReplicaPut:
            slot = node, NodeId(request.stands_in_for) or None
            put = request.key, request.state, request.stamp, on_reply
            self.add([slot], put, request.epoch, timeout_s, lane)
            self.flush_soon()
        else:
            self._send(node, request, timeout_s, on_reply, lane)

    def add(
        self,
        slots: Iterable[_Slot],
        put: Put,
        epoch: int,
        timeout_s: float,
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Queue a write for each slot. Only primaries check Paxos stamps, so only they get one."""
        is_for_client = lane is Lane.CLIENT
        for slot in slots:
            if queue := self._queues.get((slot, epoch, is_for_client)):
                queue.puts.append(put)
            else:
                self._queues[slot, epoch, is_for_client] = _Queue(
                    [put], timeout_s, lane, slot[1] is None
                )

    def add_own_hint(self, primary: NodeId, put: Put, timeout_s: float) -> None:
        """Queue a hint that this node keeps as a primary, and whose stamp it therefore checks."""
        name = (self._me, primary), ANY_EPOCH, True
        queue = _Queue([], timeout_s, Lane.CLIENT, sends_stamps=True)
        self._queues.setdefault(name, queue).puts.append(put)

    def flush_soon(self) -> None:
        """Flush in the next event loop iteration, so that other writes can share the messages."""
        if self._waiting_since_s is None:
            self._waiting_since_s = self._loop.time()
            self._loop.call_soon(self.flush)

    def flush(self, after_replies: Callable[[], None] | None = None) -> None:
        """Send the queued writes. `after_replies` follows the callbacks of each message."""
        queues = self._queues
        self._queues = {}
        # A pause of this process counts against the timeout, as time on the network does.
        since_s = self._waiting_since_s
        waited_s = 0.0 if since_s is None else self._loop.time() - since_s
        self._waiting_since_s = None
        for ((node, stands_in_for), epoch, _), queue in queues.items():
            left_s = queue.timeout_s - waited_s
            for puts in [queue.puts] if len(queue.puts) == 1 else self._split(node, queue):
                keys, states, stamps, callbacks = zip(*puts, strict=True)
                on_reply = partial(_deliver_replies, callbacks, after_replies)
                if left_s <= 0:
                    late = PeerUnreachable(f"timed out before the request was sent to {node}")
                    self._loop.call_soon(on_reply, node, late)
                    continue
                sent = list(stamps) if queue.sends_stamps and any(stamps) else []
                message: Request[Any]
                if len(keys) == 1:
                    message = ReplicaPut(keys[0], states[0], stands_in_for or "", epoch, *sent)
                elif stands_in_for:
                    message = HintPuts(list(keys), list(states), stands_in_for, epoch, sent)
                else:
                    message = ReplicaPuts(list(keys), list(states), epoch, sent)
                self._send(node, message, left_s, on_reply, queue.lane)

    def _split(self, node: NodeId, queue: _Queue) -> Iterator[list[Put]]:
        """Split a queue into the contents of messages."""
        bytes_max = self._bytes_max
        if queue.lane is Lane.BACKGROUND:
            bytes_max = self._repair_bytes(node, bytes_max)
        first = 0
        size_bytes = 0
        for at, (key, state, _, _) in enumerate(queue.puts):
            put_bytes = len(key) + len(state)
            size_bytes += put_bytes
            if at > first and (size_bytes > bytes_max or at - first == KEYS_MAX):
                yield queue.puts[first:at]
                first = at
                size_bytes = put_bytes
        yield queue.puts[first:]


def _deliver_replies(
    callbacks: Sequence[OnReply[Any]],
    after_replies: Callable[[], None] | None,
    node: NodeId,
    reply: Reply | DynamoError,
) -> None:
    replies = repeat(reply) if type(reply) is Done else split_batch_reply(reply, len(callbacks))
    for on_reply, own in zip(callbacks, replies, strict=False):
        try:
            on_reply(node, own)
        except Exception:  # the other writes of the batch must still get their replies
            log.exception("reply callback failed", extra={"peer": node})
    if after_replies is not None:
        after_replies()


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

"""Sends the reads of a peer's copies that arise in one turn of the loop as one message.

They also share one timer for hedging, and make one sample of the peer's latency.
"""

import asyncio
import logging
from typing import Protocol, TypeGuard

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, PeerLost
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.reads.latencies import Latencies
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import KEYS_MAX, CopiesHeld, ReplicaGets

log = logging.getLogger(__name__)

TIMER_S_MIN = 0.001
"""The resolution of uvloop's timers. They can ring early by as much."""


class Reader(Protocol):
    """A read in a batch. It gets one call of `held`, `skipped` or `failed` for each node."""

    def held(self, node: NodeId, data: bytes, came_s: float) -> None:
        """The node holds this state or clock."""

    def skipped(self, node: NodeId) -> None:
        """The node has to be asked for this key alone."""

    def failed(self, node: NodeId, reply: DynamoError) -> None:
        """The node refused, or did not answer."""

    def hedge(self) -> None:
        """A node takes longer than usual."""


def is_answer(reply: Reply | DynamoError, keys: int) -> TypeGuard[CopiesHeld]:
    """Whether this answers a batch of so many keys."""
    return type(reply) is CopiesHeld and len(reply.data) == keys >= len(reply.skipped)


class _Batch:
    """Reads of one epoch from one node."""

    def __init__(self, env: Environment, latencies: Latencies, node: NodeId, epoch: int) -> None:
        self._env = env
        self._latencies = latencies
        self._node = node
        self._sent_s = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self.epoch = epoch
        self.keys: list[bytes] = []
        self.version_only: list[bool] = []
        self.readers: list[Reader] = []

    def send(self) -> None:
        env = self._env
        self._sent_s = env.stopwatch_s()
        patience_s = max(self._latencies.p95_s(self._node), TIMER_S_MIN)
        self._timer = env.loop.call_later(patience_s, self._ring, self._sent_s + patience_s)
        request = ReplicaGets(self.keys, self.version_only, self.epoch)
        env.send(self._node, request, env.replica_timeout_s, self._on_reply)

    def _ring(self, due_s: float) -> None:
        if due_s - self._env.stopwatch_s() > TIMER_S_MIN / 4:
            self._timer = self._env.loop.call_later(TIMER_S_MIN, self._ring, due_s)
            return
        self._timer = None
        self._latencies.overdue(self._node)
        for reader in self.readers:
            reader.hedge()

    def _on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        came_s, was_overdue = self._env.stopwatch_s(), self._timer is None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not is_answer(reply, len(self.keys)):
            # A peer that refuses quickly is not a quick one.
            self._latencies.answered(node, self._env.replica_timeout_s, was_overdue=was_overdue)
            if not isinstance(reply, DynamoError):
                reply = PeerLost("the answer to a batch of reads makes no sense")
            for reader in self.readers:
                reader.failed(node, reply)
            return
        self._latencies.answered(node, came_s - self._sent_s, was_overdue=was_overdue)
        data, skipped = reply.data, reply.skipped
        for position, reader in enumerate(self.readers):
            try:
                if position in skipped:
                    reader.skipped(node)
                else:
                    reader.held(node, data[position], came_s)
            except Exception:  # the other reads must still be told
                log.exception("a reply could not be handled", extra={"peer": node})


class GetBatches:
    """Collects reads of the own copies of peers."""

    def __init__(self, env: Environment, latencies: Latencies) -> None:
        self._env = env
        self._latencies = latencies
        self._open: dict[NodeId, _Batch] = {}

    def ask(self, node: NodeId, key: bytes, version_only: bool, epoch: int, reader: Reader) -> None:
        """Ask a peer for its state of a key, or its clock."""
        batch = self._open.get(node)
        if batch is None or batch.epoch != epoch or len(batch.keys) >= KEYS_MAX:
            batch = self._open[node] = _Batch(self._env, self._latencies, node, epoch)
            self._env.loop.call_soon(self._send, node, batch)
        batch.keys.append(key)
        batch.version_only.append(version_only)
        batch.readers.append(reader)

    def _send(self, node: NodeId, batch: _Batch) -> None:
        self._open.pop(node, None)
        batch.send()

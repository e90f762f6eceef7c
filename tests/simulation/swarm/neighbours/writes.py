"""Checks that waiting for seats or memory never produces a late write.

abandoned write     no write starts after its client has closed or reset the connection
deadline, timeout   no write starts after these have passed
frozen node         no write that was sent before a freeze starts after it
definite response   a write that was definitely rejected is never applied
unobserved write    every acknowledged put was seen to start and be applied

Clients cannot tell when a write started, so the nodes are observed. A write starts when the node
that received it begins the first request for its key, or resumes that after waiting for memory.
"""

import itertools
from contextlib import contextmanager
from dataclasses import dataclass

from dynamo.api.memory.gate import MemoryGate
from dynamo.core.ids import encode_key
from dynamo.node.requests.batcher import Batcher
from dynamo.storage.objects import ObjectStore
from tests.planted.replacing import replaced
from tests.simulation.support.checks import Violation
from tests.simulation.swarm.neighbours.protocols import Outcome

DELIVERY_S_MAX = 0.03
"""The time within which a node sees a client's action, including the lag of its event loop."""


@dataclass(slots=True, kw_only=True)
class Write:
    """A put or delete of one key. `limits_s` has the latest start that each rule allows."""

    name: str
    operation: str
    description: str
    sent_s: float
    limits_s: dict[str, float]
    started_s: float | None = None
    is_applied: bool = False
    outcome: Outcome | None = None


class WriteChecker:
    """Records the job's writes. A key is written again only after an acknowledgement."""

    def __init__(self, clock_s, seen):
        self._clock_s = clock_s
        self._seen = seen
        self._writes = []
        self._latest = {}

    def add(self, key, write):
        self._writes.append(write)
        self._latest[encode_key(key)] = write

    def record_freeze(self):
        for write in self._writes:
            write.limits_s.setdefault("frozen node", self._clock_s())

    @contextmanager
    def watching(self):
        """Observe the nodes that start within the block."""
        with (
            replaced(Batcher, "begin", self._watch_begin),
            replaced(MemoryGate, "_wait", self._watch_memory_wait),
            replaced(ObjectStore, "write_batch", self._watch_store),
        ):
            yield

    def violations(self):
        return [
            Violation(rule=rule, key=write.name, text=str(write))
            for write in self._writes
            for rule in _broken_rules(write)
        ]

    def _watch_begin(self, begin):
        def watched(batcher, request):
            write = self._latest.get(request.encoded)
            if write and write.started_s is None:
                write.started_s = self._clock_s()
            begin(batcher, request)

        return watched

    def _watch_memory_wait(self, wait):
        async def watched(gate, request, *arguments):
            self._seen["waited for memory"] += 1
            await wait(gate, request, *arguments)
            write = self._latest.get(request.encoded)
            if write and not write.is_applied:
                write.started_s = self._clock_s()

        return watched

    def _watch_store(self, write_batch):
        def watched(store, writes, on_done):
            writes, copies = itertools.tee(writes)
            states = write_batch(store, writes, on_done)
            for key, _ in itertools.islice(copies, len(states)):
                if key in self._latest:
                    self._latest[key].is_applied = True
            return states

        return watched


def _broken_rules(write):
    if not write.is_applied:
        if write.outcome == Outcome() and write.operation == "put":
            yield "unobserved write"
        return
    if write.outcome and write.outcome.is_definite:
        yield "definite response"
    for rule, limit_s in write.limits_s.items():
        if write.started_s > limit_s + DELIVERY_S_MAX:
            yield rule

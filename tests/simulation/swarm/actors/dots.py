"""The invariant that no dot ever identifies two writes, which every swarm seed checks."""

from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from dynamo.storage.objects import ObjectStore
from tests.planted.replacing import replaced
from tests.simulation.support.checks import Violation


class DotChecker:
    """Records the dots that primaries mint, across all processes and copies of their disks.

    If no key is ever deleted, it can also check that each write builds on its actor's last dot.
    """

    def __init__(self, *, has_deletes=True):
        self._has_deletes = has_deletes
        self._violations = {}
        self._values = {}
        self._last_counters = {}
        self._issued = set()

    def add_to(self, result):
        """Add the first violation of each rule to a simulation's result."""
        return replace(result, violations=[*result.violations, *self._violations.values()])

    @contextmanager
    def watching(self):
        """Check all writes within the block."""

        def wrap(write_batch):
            return lambda *arguments: self._write_batch(write_batch, *arguments)

        with replaced(ObjectStore, "write_batch", wrap):
            yield self

    def _write_batch(self, write_batch, store, writes, on_done):
        made = []

        def record(key, make_state, before, actor, count):
            after = make_state(before, actor, count)
            made.append((key, actor, count, before, after))
            return after

        recorded = ((key, partial(record, key, make_state)) for key, make_state in writes)
        states = write_batch(store, recorded, on_done)
        for write in made[: len(states)]:
            self._check(*write)
        return states

    def _check(self, key, actor, count, before, after):
        if (actor, count) in self._issued:
            self._report("reused dot", key, f"{actor.hex()} made write number {count} twice")
        self._issued.add((actor, count))
        known, _ = before.entries.get(actor, (0, ()))
        counter, values = after.entries.get(actor, (0, ()))
        if counter == known or not values:
            return
        if self._values.setdefault((key, actor, counter), hash(values[0])) != hash(values[0]):
            self._report("reused dot", key, f"{actor.hex()}:{counter} identifies two values")
        if not self._has_deletes and known < self._last_counters.get((key, actor), 0):
            self._report("skipped dot", key, f"{actor.hex()}:{counter} hides an earlier write")
        self._last_counters[key, actor] = counter

    def _report(self, rule, key, text):
        self._violations.setdefault(rule, Violation(rule=rule, key=repr(key), text=text))

"""The rule that a cold request delays only itself: no node waits for its disk on the event loop.

It holds from the end of a node's start, in every world with cold stores (`Options.read_s`).
Copying and verifying a large object or hint blocks the event loop too, even if it is cached. Those
reads are reported on request, because some remain ("Large objects" in docs/design/storage.md).
"""

import traceback
from collections import Counter
from contextvars import copy_context
from pathlib import Path

import dynamo
from chaos.simulation.process import process_of_context
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.storage.tables import Table
from tests.simulation.support.checks import Violation

PACKAGE = Path(dynamo.__file__).parent
VALUE_TABLES = (Table.OBJECTS, Table.HINTS)


class Stalls:
    """The reads of one cluster that have blocked an event loop, by the calls that led to them."""

    def __init__(self, world):
        self._counts = Counter()
        world.on_start.append(self._watch)

    async def _watch(self, machine, _wire):
        process = machine.process
        engine = machine.engine
        get = engine.get
        scan = engine.scan

        def note(table, kind="cold"):
            if process_of_context(copy_context()) is process:  # the judge reads stores too
                self._counts[kind, table.value, _calls()] += 1

        def watched_get(table, key):
            record = get(table, key)
            if record and len(record) >= LARGE_STATE_BYTES_MIN and table in VALUE_TABLES:
                note(table, "large")
            return record

        def watched_scan(table, *bounds, **options):
            rows = scan(table, *bounds, **options)
            if table in VALUE_TABLES:
                for _, record in rows:
                    if len(record) >= LARGE_STATE_BYTES_MIN:
                        note(table, "large")
            return rows

        engine.on_stall = note
        engine.get = watched_get
        engine.scan = watched_scan

    def clear(self):
        self._counts.clear()

    def broken_rules(self, *, include_large_reads=False):
        return [
            Violation(
                rule="stalls", key=table, text=f"{count} {kind} reads on the loop, in {calls}"
            )
            for (kind, table, calls), count in self._counts.items()
            if kind == "cold" or include_large_reads
        ]


def _calls():
    frames = [
        (Path(frame.f_code.co_filename), frame.f_code.co_name)
        for frame, _ in traceback.walk_stack(None)
    ]
    return " > ".join(
        f"{path.stem}.{name}"
        for path, name in reversed(frames)
        if path.is_relative_to(PACKAGE) and path.stem != "memory_engine"
    )

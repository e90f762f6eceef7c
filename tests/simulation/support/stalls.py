"""The rule that a cold request delays only itself: no node waits for its disk on the event loop.

It holds from the end of a node's start, in every world with cold stores (`Options.read_s`).
"""

import traceback
from collections import Counter
from contextvars import copy_context
from pathlib import Path

import dynamo
from chaos.simulation.process import process_of_context
from tests.simulation.support.checks import Violation

PACKAGE = Path(dynamo.__file__).parent


class Stalls:
    """The reads of one cluster that have blocked an event loop, by the calls that led to them."""

    def __init__(self, world):
        self._counts = Counter()
        world.on_start.append(self._watch)

    async def _watch(self, machine, _wire):
        process = machine.process

        def note(table):
            if process_of_context(copy_context()) is process:  # the judge reads stores too
                self._counts[table.value, _calls()] += 1

        machine.engine.on_stall = note

    def broken_rules(self):
        return [
            Violation(rule="stalls", key=table, text=f"{count} cold reads on the loop, in {calls}")
            for (table, calls), count in self._counts.items()
        ]


def _calls():
    frames = [
        (Path(one.f_code.co_filename), one.f_code.co_name) for one, _ in traceback.walk_stack(None)
    ]
    return " > ".join(
        f"{path.stem}.{name}"
        for path, name in reversed(frames)
        if path.is_relative_to(PACKAGE) and path.stem != "memory_engine"
    )

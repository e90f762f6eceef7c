"""Counts the durable hints: how many there are for each node, and how large they are."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from dynamo.core.hints.held_keys import HeldKeys
from dynamo.core.ids import NodeId
from dynamo.storage.hints.hint_format import HintRow


class TargetTotals(NamedTuple):
    """The hints for one node."""

    hints: int
    size_bytes: int


class HintChange(NamedTuple):
    """A hint before and after a commit; None if there is none."""

    before: HintRow | None
    after: HintRow | None


_NOTHING = TargetTotals(0, 0)


@dataclass(slots=True)
class HintBacklog:
    """Tracks the hints that were held at one moment, until all of them are gone.

    A hint still counts after a later write is merged into it, because it is still undelivered.

    Attributes:
        until_sequence: the highest sequence number of a hint at that moment.
        left: how many of the hints are still held, by target.
        empty: set once there are none.
    """

    until_sequence: int
    left: dict[NodeId, int]
    empty: asyncio.Event = field(default_factory=asyncio.Event)

    def record_removal(self, row: HintRow) -> None:
        """Record that a hint was removed."""
        if row.since <= self.until_sequence and row.target in self.left:
            self.left[row.target] -= 1
            if not self.left[row.target]:
                del self.left[row.target]
        if not self.left:
            self.empty.set()


class HintTotals:
    """Totals of one node's durable hints.

    Attributes:
        size_bytes: the total size of the hints' keys and states.
    """

    def __init__(self, on_change: Callable[[bytes, int], None], held_keys: HeldKeys) -> None:
        """Start with all counts at zero.

        Args:
            on_change: called with a hint's encoded key (b"" if unreadable), and 1 if the hint was
                loaded or added, or -1 if it was removed.
            held_keys: is kept up to date with the keys of the hints.
        """
        self.size_bytes = 0
        self._on_change = on_change
        self._held_keys = held_keys
        self.by_target: dict[NodeId, TargetTotals] = {}
        self._backlogs: list[HintBacklog] = []

    def counts_by_target(self) -> dict[NodeId, int]:
        """How many hints there are, by target."""
        return {target: held.hints for target, held in self.by_target.items()}

    def totals_for(self, target: NodeId) -> TargetTotals:
        """The hints for one node."""
        return self.by_target.get(target, _NOTHING)

    def record_change(self, change: HintChange) -> None:
        """Count a hint that was added, removed or merged with another write."""
        before, after = change
        if after is not None:
            self._held_keys.add(after.target, after.key)
        if before is not None and after is not None:
            self._add(after.target, 0, after.size_bytes - before.size_bytes)
        elif before is not None:
            self._add(before.target, -1, -before.size_bytes)
            self._on_change(before.key, -1)
        elif after is not None:
            self._add(after.target, 1, after.size_bytes)
            self._on_change(after.key, 1)
        if before is not None and (after is None or after.since > before.since):
            for backlog in self._backlogs:
                backlog.record_removal(before)

    def _add(self, target: NodeId, hints: int, size_bytes: int) -> None:
        held = self.by_target.get(target, _NOTHING)
        held = TargetTotals(held.hints + hints, held.size_bytes + size_bytes)
        self.size_bytes += size_bytes
        self.by_target[target] = held
        if not held.hints:
            # The size may not be 0 yet: an unreadable row counts as a hint of size 0 until repair.
            self.size_bytes -= held.size_bytes
            del self.by_target[target]
            self._held_keys.clear(target)

    def track_backlog(self, until_sequence: int) -> HintBacklog:
        """Start tracking the hints held now, whose highest sequence number is `until_sequence`.

        `untrack_backlog` ends that.
        """
        backlog = HintBacklog(until_sequence, self.counts_by_target())
        if not backlog.left:
            backlog.empty.set()
        self._backlogs.append(backlog)
        return backlog

    def untrack_backlog(self, backlog: HintBacklog) -> None:
        """Stop tracking a backlog."""
        self._backlogs.remove(backlog)

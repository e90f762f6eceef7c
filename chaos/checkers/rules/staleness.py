"""Stale reads: how many there were, how many writes they missed (k), and for how long (t).

A read is stale if it missed a write that was acknowledged before it (`missed_writes.py`). k
and t are those of Bailis et al., "Probabilistically Bounded Staleness", 2012.
"""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import median_low
from typing import NamedTuple

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Operation
from chaos.checkers.support import missed_writes
from chaos.checkers.support.memo import cache_by_identity
from chaos.checkers.support.missed_writes import LwwMissedWriteFinder, MissedWriteFinder
from chaos.checkers.support.objects import group_by_key
from chaos.checkers.support.percentage import Percentage


class ReadStaleness(NamedTuple):
    """One read, compared with what was acknowledged before it.

    Attributes:
        operation: its index.
        at_s: when it was sent.
        newest_write: the index of the last write acknowledged before the read; None if there was
            none.
        since_newest_s: the time from that acknowledgement to the read; 0 if there was none.
        missed: indexes of the acknowledged writes that it missed, oldest acknowledgement first.
        behind_s: the time from the first of their acknowledgements to the read; 0 if none.
    """

    operation: int
    mode: str
    side: str
    at_s: float
    newest_write: int | None
    since_newest_s: float
    missed: tuple[int, ...]
    behind_s: float

    @property
    def is_stale(self) -> bool:
        return bool(self.missed)

    @property
    def shows_newest(self) -> bool:
        """Whether it shows the newest acknowledged write, or what replaced it."""
        return self.newest_write is not None and self.newest_write not in self.missed


@cache_by_identity
def check_reads_for_staleness(
    operations: Iterable[Operation], modes: Sequence[ConsistencyMode], *, alike: bool = False
) -> tuple[ReadStaleness, ...]:
    """Check each successful read for missed writes. The results are in the order of sending.

    With `alike`, keys with siblings are checked like last-write-wins keys, so that the results of
    all modes are comparable.
    """
    found: list[ReadStaleness] = []
    for own in group_by_key(operations).values():
        rule = (
            LwwMissedWriteFinder(own)
            if alike
            else missed_writes.choose_missed_write_finder(own, modes)
        )
        found += _read_checks_of_one(own, rule)
    return tuple(sorted(found, key=lambda read_check: read_check.operation))


def _read_checks_of_one(
    operations: Sequence[Operation], rule: MissedWriteFinder
) -> list[ReadStaleness]:
    writes = missed_writes.acknowledged_writes(operations)
    acknowledged_s = [write.returned_s for write in writes]
    return [
        _read_check(read, before, rule.find_missed_writes(read, before))
        for read in filter(missed_writes.is_answered_read, operations)
        for before in [writes[: bisect_left(acknowledged_s, read.invoked_s)]]
    ]


def _read_check(
    read: Operation, before: Sequence[Operation], missed: Sequence[Operation]
) -> ReadStaleness:
    return ReadStaleness(
        operation=read.index,
        mode=read.mode,
        side=read.side,
        at_s=read.invoked_s,
        newest_write=before[-1].index if before else None,
        since_newest_s=read.invoked_s - before[-1].returned_s if before else 0.0,
        missed=tuple(write.index for write in missed),
        behind_s=read.invoked_s - missed[0].returned_s if missed else 0.0,
    )


def reads_in_window(
    seen: Iterable[ReadStaleness], from_s: float, until_s: float = math.inf
) -> tuple[ReadStaleness, ...]:
    """The reads that were sent in a window of time."""
    return tuple(read_check for read_check in seen if from_s <= read_check.at_s < until_s)


# ---- summaries


class MedianAndMax(NamedTuple):
    """The median and the largest of some numbers; both 0 if there are none."""

    median: float
    maximum: float


def median_and_max(numbers: Iterable[float]) -> MedianAndMax:
    """The median and the maximum. Of two middle numbers, the median is the lower."""
    ordered = sorted(numbers) or [0.0]
    return MedianAndMax(median_low(ordered), ordered[-1])


@dataclass(frozen=True, slots=True, kw_only=True)
class StalenessSummary:
    """Counts of reads and stale reads, and how many writes these missed, and for how long."""

    reads: int
    stale: int
    writes_missed: MedianAndMax
    behind_s: MedianAndMax

    @property
    def percent(self) -> float:
        """The percentage of reads that were stale; 0 if there were no reads."""
        return Percentage(self.stale, self.reads)


def summarize_staleness(seen: Iterable[ReadStaleness]) -> StalenessSummary:
    """Count the reads and the stale ones, and summarise how far behind the stale ones were."""
    looked = tuple(seen)
    stale = [read_check for read_check in looked if read_check.is_stale]
    return StalenessSummary(
        reads=len(looked),
        stale=len(stale),
        writes_missed=median_and_max(len(read_check.missed) for read_check in stale),
        behind_s=median_and_max(read_check.behind_s for read_check in stale),
    )


def staleness_by_side(seen: Iterable[ReadStaleness]) -> dict[tuple[str, str], StalenessSummary]:
    """Summarise the reads of each mode and side, sorted by name."""
    groups: dict[tuple[str, str], list[ReadStaleness]] = defaultdict(list)
    for read_check in seen:
        groups[read_check.mode, read_check.side].append(read_check)
    return {group: summarize_staleness(groups[group]) for group in sorted(groups)}


def staleness_by_mode(seen: Iterable[ReadStaleness]) -> dict[str, StalenessSummary]:
    """Summarise the reads of each mode, sorted by name."""
    groups: dict[str, list[ReadStaleness]] = defaultdict(list)
    for read_check in seen:
        groups[read_check.mode].append(read_check)
    return {mode: summarize_staleness(groups[mode]) for mode in sorted(groups)}

"""The CAP map in words and as a table. Its picture is in `charts/cap_map.py`.

Stale and lost are columns of their own: the next read may show what this one missed, but a lost
write never returns.
"""

from collections.abc import Callable, Sequence
from math import ceil, floor
from statistics import fmean
from typing import Final, NamedTuple

from chaos.checkers.uncertainty import CONFIDENCE_PERCENT
from chaos.model.findings import CapDot, Interval, Table
from chaos.model.modes import LINEARIZABLE_NAME
from chaos.report.words import number

QUIET: Final = "none"
"""The fault of the trial in which nothing was broken."""

LWW: Final = " lww"


class Column(NamedTuple):
    """A cost; `of` gives the percent."""

    of: Callable[[CapDot], float]
    interval_of: Callable[[CapDot], Interval | None]
    name: str
    heading: str
    meaning: str
    said: str


COLUMNS: Final = (
    Column(
        lambda dot: dot.unavailable,
        lambda dot: dot.unavailable_interval,
        "unanswered",
        "Requests without an answer",
        "once the fault was detected",
        "left the most requests without an answer",
    ),
    Column(
        lambda dot: dot.stale,
        lambda dot: dot.stale_interval,
        "stale reads",
        "Stale reads",
        "an acknowledged write was missing",
        "had the most stale reads",
    ),
    Column(
        lambda dot: dot.lost,
        lambda dot: dot.lost_interval,
        "lost additions",
        "Acknowledged additions lost",
        "missing from a set or counter in the end",
        "lost the most acknowledged additions",
    ),
)


def under_faults(dots: Sequence[CapDot]) -> list[CapDot]:
    """The dots that the map shows: those without a fault only if there are no others."""
    return [dot for dot in dots if dot.fault != QUIET] or list(dots)


def quorum_of(dot: CapDot) -> str:
    """Its mode without the handling of conflicts."""
    return dot.mode.removesuffix(LWW)


def quorums(dots: Sequence[CapDot]) -> list[str]:
    """The least available first, over all faults; of equals, the least stale."""

    def costs(quorum: str) -> tuple[int, float]:
        own = [dot for dot in dots if quorum_of(dot) == quorum]
        unavailable = sum(dot.unavailable for dot in own) / len(own)
        return -round(unavailable), sum(dot.stale for dot in own)

    return sorted(dict.fromkeys(map(quorum_of, dots)), key=costs)


def rounded(percent: float) -> str:
    """Whole percents, unless that would show a small cost as none."""
    return number(percent if percent < 1 else round(percent), "%")


def in_words(dots: Sequence[CapDot]) -> str:
    """The worst of each column, and whether siblings lost anything."""
    said = []
    for column in COLUMNS:
        worst = max(dots, key=column.of, default=None)
        if worst and column.of(worst):
            share = rounded(column.of(worst))
            said.append(f"{worst.mode} {column.said}: {share} (fault: {worst.fault}).")
    with_siblings = (d for d in dots if not d.mode.endswith(LWW) and d.mode != LINEARIZABLE_NAME)
    if not any(dot.lost for dot in with_siblings):
        said.append("Choices that keep siblings lost nothing.")
    return " ".join(said)


def sample_in_words(dots: Sequence[CapDot]) -> str:
    """What the figures of a row rest on."""
    keys, requests = (round(fmean(getattr(dot, n) for dot in dots)) for n in ("keys", "requests"))
    return f"All rows got the same requests: about {requests:,} for {keys} keys, and additions."


def figure_of(dot: CapDot, column: Column) -> str:
    """A cost. That of additions names their number, which differs from row to row."""
    has_count = column is COLUMNS[-1] and dot.lost_interval is not None
    return rounded(column.of(dot)) + f" of {dot.additions:,}" * has_count


def cells_of(dot: CapDot) -> dict[str, str]:
    """Each cost with its interval, such as `45 % (36-54)`."""

    def cell(column: Column) -> str:
        interval = column.interval_of(dot)
        bounds = f" ({floor(interval[0])}-{ceil(interval[1])})" if interval else ""
        return figure_of(dot, column) + bounds

    return {column.name: cell(column) for column in COLUMNS}


def tables_of(dots: Sequence[CapDot]) -> list[Table]:
    """A table for each fault, with the rows in the order of the picture."""
    shown = under_faults(dots)
    order = quorums(shown)
    shown.sort(key=lambda dot: order.index(quorum_of(dot)))
    return [
        Table.of(
            f"The CAP map: {fault}",
            f"{sample_in_words(own)} In brackets is the {CONFIDENCE_PERCENT} % interval, for other"
            " keys and requests; a 0 without one is promised, and checked. With lww the last write"
            " wins; the other quorums keep siblings.",
            ({"R/W": dot.mode} | cells_of(dot) for dot in own),
        )
        for fault in dict.fromkeys(dot.fault for dot in under_faults(dots))
        for own in [[dot for dot in shown if dot.fault == fault]]
    ]

"""The costs of each quorum mode under faults (the "CAP map"), as text and as tables.

`charts/cap_map.py` draws the chart. Stale reads and lost writes have separate columns: a later read
may show what a stale read missed, but a lost write never returns.
"""

from collections.abc import Callable, Sequence
from math import ceil, floor
from statistics import fmean
from typing import Final, NamedTuple

from chaos.checkers.findings import CapMapPoint, Interval, slowest_recovery
from chaos.checkers.recordings.modes import LATEST, LINEARIZABLE_NAME, Conflicts
from chaos.checkers.support.uncertainty import CONFIDENCE_PERCENT
from chaos.report.tables import CONFLICTS_NOTE, TextTable, format_table
from chaos.report.words import NOTHING, format_number, format_sample, make_printable

QUIET: Final = "none"
"""The value of `CapMapPoint.fault` for the trial without a fault."""

LWW: Final = " lww"

ROW_HEADING: Final = "N/R/W"

GUARANTEE_NOTE: Final = "A 0% without an interval is a guarantee that the run verifies."


class CostColumn(NamedTuple):
    """A column of the CAP map, such as stale reads. `percent_of` is None where unmeasured."""

    percent_of: Callable[[CapMapPoint], float | None]
    interval_of: Callable[[CapMapPoint], Interval | None]
    name: str
    heading: str
    subtitle: str
    description: str


COLUMNS: Final = (
    CostColumn(
        lambda dot: dot.unavailable,
        lambda dot: dot.unavailable_interval,
        "failed",
        "Failed requests",
        "from the start of the fault",
        "had the most failed requests",
    ),
    CostColumn(
        lambda dot: dot.stale,
        lambda dot: dot.stale_interval,
        "stale reads",
        "Stale reads",
        "missed an acknowledged write",
        "had the most stale reads",
    ),
    CostColumn(
        lambda dot: dot.lost,
        lambda dot: dot.lost_interval,
        "lost",
        "Acknowledged additions lost",
        "missing from the final set",
        "lost the most acknowledged additions",
    ),
)


WRITE_COLUMNS: Final = (
    *COLUMNS[:-1],
    COLUMNS[-1]._replace(
        heading="Acknowledged writes lost",
        subtitle="overwritten without being read",
        description="lost the most acknowledged writes",
    ),
)
"""The columns for a load that overwrites values, instead of adding to sets."""


def is_consistent(dot: CapMapPoint) -> bool:
    """Whether the result is that of a consistent bucket."""
    return dot.mode.endswith((LINEARIZABLE_NAME, f" {Conflicts.CONSISTENT}"))


def keeps_newest_write(dot: CapMapPoint) -> bool:
    """Whether the result is that of a bucket that resolves conflicts by timestamp."""
    return dot.mode.endswith((LWW, f" {LATEST}"))


def results_under_faults(dots: Sequence[CapMapPoint]) -> list[CapMapPoint]:
    """The results of the trials with a fault; if there are none, those of the fault-free trial."""
    return [dot for dot in dots if dot.fault != QUIET] or list(dots)


def quorum_name_of(dot: CapMapPoint, dots: Sequence[CapMapPoint]) -> str:
    """The name of a result's row. `sloppy 3/2/2 lww` shares any row named `sloppy 3/2/2`."""
    shared = dot.mode.removesuffix(LWW)
    return shared if any(other.mode == shared for other in dots) else dot.mode


def rank_quorums(dots: Sequence[CapMapPoint]) -> list[str]:
    """The names of the quorum modes, the least available (averaged over all faults) first.

    In a tie, the mode with fewer stale reads comes first.
    """

    def costs(quorum: str) -> tuple[int, float]:
        own = [dot for dot in dots if quorum_name_of(dot, dots) == quorum]
        unavailable = [dot.unavailable for dot in own if dot.unavailable is not None]
        return -round(fmean(unavailable or [0])), sum(dot.stale or 0 for dot in own)

    return sorted(dict.fromkeys(quorum_name_of(dot, dots) for dot in dots), key=costs)


def format_percent(percent: float | None) -> str:
    """Format as a whole percentage, except below 1%, so that a small cost is not shown as 0."""
    if percent is None:
        return NOTHING
    # A plain float has no counts appended. The CAP map gives intervals and sample sizes instead.
    return format_number(float(percent) if percent < 1 else round(percent), "%")


def describe_cap_map(dots: Sequence[CapMapPoint], columns: Sequence[CostColumn] = COLUMNS) -> str:
    """Name the worst mode for each cost, and say so if the modes with siblings lost nothing."""
    text = []
    for column in columns:
        costs = [column.percent_of(dot) or 0.0 for dot in dots]
        if most := max(costs, default=0.0):
            worst = dots[costs.index(most)]
            text.append(
                f"{worst.mode} {column.description}: {format_percent(most)}{format_sample(most)}"
                f" (fault: {worst.fault})."
            )
    with_siblings = [dot for dot in dots if not keeps_newest_write(dot) and not is_consistent(dot)]
    if {dot.lost for dot in with_siblings} - {None} == {0}:
        subject = "additions" if columns is COLUMNS else "writes"
        text.append(f"No {subject} were lost with siblings.")
    return " ".join(text)


def describe_sample(dots: Sequence[CapMapPoint]) -> str:
    """A sentence that gives the sample size: how many requests and keys each row is based on."""
    asked = [dot for dot in dots if dot.requests] or dots
    keys = fmean(dot.keys for dot in asked)
    requests = fmean(dot.requests for dot in asked)
    return (
        f"Every row received the same load: about {requests:,.0f} reads and writes on {keys:.0f}"
        " keys, plus set additions."
    )


def format_cost(dot: CapMapPoint, column: CostColumn) -> str:
    """Format one percentage. Lost writes also show their sample size, which differs by row."""
    has_count = column.name == COLUMNS[-1].name and dot.lost_interval is not None
    return format_percent(column.percent_of(dot)) + (f" of {dot.additions:,}" if has_count else "")


def format_cells(dot: CapMapPoint) -> dict[str, str]:
    """The table cells of one result: each percentage with its interval, such as `45% (36-54)`."""
    return {column.name: _cell(dot, column) for column in COLUMNS}


def _cell(dot: CapMapPoint | None, column: CostColumn) -> str:
    if dot is None:
        return NOTHING
    interval = column.interval_of(dot)
    bounds = f" ({floor(interval[0])}-{ceil(interval[1])})" if interval else ""
    return format_cost(dot, column) + bounds


def _conflicts_cell(dot: CapMapPoint | None) -> str:
    if dot is None or dot.conflicts is None:
        return NOTHING
    return f"{format_percent(dot.conflicts)}, max {dot.siblings_max or NOTHING}"


def make_cap_tables(dots: Sequence[CapMapPoint]) -> list[TextTable]:
    """A table for each fault, with the same rows as the chart."""
    shown = results_under_faults(dots)
    faults = dict.fromkeys(dot.fault for dot in shown)
    return [
        _table([dot for dot in shown if dot.fault == fault], rank_quorums(shown))
        for fault in faults
    ]


def _table(dots: Sequence[CapMapPoint], rows: Sequence[str]) -> TextTable:
    by_mode = {dot.mode: dot for dot in dots}

    has_shared_rows = any(quorum_name_of(dot, dots) != dot.mode for dot in dots)

    def row(quorum: str) -> dict[str, str]:
        own = by_mode.get(quorum)
        last = by_mode.get(quorum + LWW)
        cells = {column.name: _cell(own, column) for column in COLUMNS}
        if has_shared_rows:
            cells["lost with lww"] = _cell(last, COLUMNS[-1])
        convergence = slowest_recovery(dot.convergence for dot in (own, last) if dot)
        return {
            ROW_HEADING: make_printable(quorum),
            **cells,
            "conflicts": _conflicts_cell(own),
            "time to converge": str(convergence or NOTHING),
        }

    policies = ", with siblings and with last write wins (lww)" if has_shared_rows else ""
    return format_table(
        f"CAP map: {dots[0].fault}",
        f"Losses count acknowledged set additions{policies}. {CONFLICTS_NOTE} Parentheses show"
        f" {CONFIDENCE_PERCENT}% confidence intervals. {GUARANTEE_NOTE} {describe_sample(dots)}",
        map(row, rows),
    )

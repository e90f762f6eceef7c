"""Builds a run's conclusion and results table, once for the terminal, JSON and HTML reports.

Every figure is a count such as 5/8, because a percentage would hide how small its sample is.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from chaos.checkers.findings import (
    ClientImpact,
    Findings,
    Proportion,
    RunSummary,
    SummaryTable,
    sum_proportions,
)
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import CONDITION_FAILED, Trial
from chaos.checkers.recordings.windows import fault_window, whole_fault_window
from chaos.report.sentences import describe_findings
from chaos.report.tables import CONFLICTS_NOTE
from chaos.report.times import fault_spans, requests_under_load
from chaos.report.words import NOTHING, format_count, make_printable
from dynamo.core.reports.wording import pluralize

COLUMNS: Final = (
    "mode",
    "side",
    "failed requests during",
    "failed requests after",
    "stale reads during",
    "stale reads after",
    "lost writes",
    "conflicts, reads",
    "conflicts, max",
    "time to converge",
)

_BRIEF_EDGE_S: Final = 1.0

_MEASURES: Final[Mapping[str, Callable[[ClientImpact], Proportion]]] = {
    "Failed requests{period}": lambda row: row.during.failed,
    "Stale reads{period}": lambda row: row.during.stale,
    "Lost writes": lambda row: row.lost,
    "Reads with conflicts": lambda row: row.conflicts,
}


def summarize_run(
    trials: Sequence[Trial],
    findings: Findings,
    *,
    is_brief: bool = False,
) -> RunSummary:
    """Summarize the findings. Without a conclusion from the experiment, name the worst rows.

    With `is_brief`, the notes omit the general explanations of lost writes and dashes.
    """
    headlines = tuple(found for found in findings.observations if not found.is_detail)
    conclusion = describe_findings(replace(findings, observations=headlines))
    tables = tuple(
        SummaryTable(
            make_printable(trial.name),
            _describe_periods(trial, rows),
            tuple(map(_format_row, rows)),
        )
        for trial in trials
        if (rows := [row for row in findings.impact if row.trial == trial.name])
    )
    notes = [*describe_sides(trials), *_describe_rejected_writes(trials)]
    if any(row.conflicts.checked for row in findings.impact):
        notes.append(CONFLICTS_NOTE)
    if not is_brief:
        notes += _explain_losses(trials, findings.impact)
        if any(NOTHING in row for table in tables for row in table.rows):
            notes.append("A dash means that nothing could be checked.")
    return RunSummary(
        conclusion=make_printable(conclusion or " ".join(_describe_worst(findings.impact))),
        columns=COLUMNS,
        tables=tables,
        notes=tuple(map(make_printable, notes)),
    )


def _format_row(row: ClientImpact) -> tuple[str, ...]:
    return (
        make_printable(row.mode),
        make_printable(row.side),
        format_count(row.during.failed),
        format_count(row.after.failed) if row.after else NOTHING,
        format_count(row.during.stale),
        format_count(row.after.stale) if row.after else NOTHING,
        format_count(row.lost),
        format_count(row.conflicts),
        str(row.siblings_max or NOTHING),
        str(row.convergence or NOTHING),
    )


def _describe_periods(trial: Trial, rows: Sequence[ClientImpact]) -> str:
    """State the length of a trial's periods, and account for the requests that are in neither."""
    first = rows[0]
    if first.after is None:
        return f"There was no fault, so “during” is all {first.during.duration_s:.1f} s of load."
    text = (
        f"Measured for {first.during.duration_s:.1f} s during the fault and"
        f" {first.after.duration_s:.1f} s after it."
    )
    if len(fault_spans(trial)) > 1:
        text += " The fault was intermittent, and “during” includes its gaps."
    failed = sum_proportions(row.transition.failed for row in rows if row.transition)
    stale = sum_proportions(row.transition.stale for row in rows if row.transition)
    if failed.checked:
        text += f" {_describe_edges(trial)}, another {format_count(failed)} requests failed"
        text += f" and {format_count(stale)} reads were stale." if stale.checked else "."
    return text


def _describe_edges(trial: Trial) -> str:
    """Name the rest of the fault, which is long if a slow request ended "during" early."""
    fault = fault_window(trial)
    during = whole_fault_window(trial)
    if fault and during and (omitted_s := fault.until_s - during.until_s) > _BRIEF_EDGE_S:
        return f"At its start and in its last {omitted_s:.1f} s"
    return "While it began or ended"


def _describe_worst(impact: Sequence[ClientImpact]) -> Iterator[str]:
    """For each measure, the row with the highest rate, preferably among the trials with faults."""
    with_faults = [row for row in impact if row.after]
    rows = with_faults or impact
    has_several_trials = len({row.trial for row in rows}) > 1
    for template, count_of in _MEASURES.items():
        measure = template.format(period=" during the fault" if with_faults else "")
        total = sum_proportions(map(count_of, rows))
        if total.affected:
            worst = max(rows, key=lambda row: count_of(row).fraction)
            place = f"side {worst.side}" + (f", {worst.trial}" if has_several_trials else "")
            yield f"{measure}: at worst {format_count(count_of(worst))} ({worst.mode}, {place})."
        elif total.checked:
            yield f"{measure}: {format_count(total)}."


def describe_sides(trials: Sequence[Trial]) -> Iterator[str]:
    """List the nodes of each side. Trials are named only if their sides differ."""
    trials_by_layout: dict[str, list[str]] = {}
    for trial in trials:
        if trial.head.faults and trial.head.sides:
            sides = (f"{side} = {', '.join(nodes)}" for side, nodes in trial.head.sides.items())
            trials_by_layout.setdefault("; ".join(sides), []).append(trial.name)
    for layout, names in trials_by_layout.items():
        where = f" in {', '.join(names)}" if len(trials_by_layout) > 1 else ""
        yield f"Sides{where}: {layout}."


def _describe_rejected_writes(trials: Sequence[Trial]) -> Iterator[str]:
    """Count the writes whose condition did not hold, because the table treats them as served."""
    requests = (request for trial in trials for request in requests_under_load(trial))
    if rejected := sum(request.status == CONDITION_FAILED for request in requests):
        yield (
            f"Failures exclude {pluralize(rejected, 'conflicting write')} rejected with"
            f" {CONDITION_FAILED}."
        )


def _explain_losses(trials: Sequence[Trial], impact: Sequence[ClientImpact]) -> Iterator[str]:
    losing_modes = {row.mode for row in impact if row.lost.affected}
    if losing_modes:
        yield "Lost writes are counted among the acknowledged writes of the whole trial."
    if losing_modes & _mode_names(trials, Conflicts.LWW):
        yield (
            "Last write wins (lww) can lose writes even without a fault: a write is lost when a"
            " client overwrites it without having read it. Siblings keep both values."
        )


def _mode_names(trials: Iterable[Trial], conflicts: Conflicts) -> set[str]:
    modes = (mode for trial in trials for mode in trial.head.modes)
    return {mode.name for mode in modes if mode.conflicts is conflicts}

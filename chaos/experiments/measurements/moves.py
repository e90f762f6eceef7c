"""Measures what clients observed in each phase of a trial, including membership changes. Pure."""

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from chaos.checkers.findings import Finding, Measurement, Observation, ReportTable, make_observation
from chaos.checkers.outcomes import Breach, Rule
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import Window, whole_fault_window
from chaos.checkers.rules.staleness import reads_in_window
from chaos.checkers.support.blind_spots import interpret_wait, why_unknown
from chaos.checkers.support.spans import possible_fault_span
from chaos.experiments.experiment import conclude_each_trial
from chaos.experiments.measurements.availability import latency_quantile_ms, unanswered_breaches
from chaos.experiments.measurements.impact import check_reads
from chaos.report.times import percent_answered

REBALANCING_COMPLETES: Final = Rule(
    "rebalancing completes, and every serving node holds keys", "node"
)
EVERY_REQUEST_SUCCEEDS: Final = Rule(
    "every request succeeds",
    "request",
    needs_cases=True,
    statement="every request succeeds once the membership change, or else the fault, has begun",
)


def split_into_phases(trial: Trial) -> dict[str, Window]:
    """The trial's time windows by name, split where faults or rebalancing begin and end."""
    head = trial.head
    during = whole_fault_window(trial)
    if during is None:
        return {}
    disturbed = _faulty(trial)
    spans = {
        "fault starting": Window(disturbed.from_s, during.from_s),
        "fault": during,
        "fault ending": Window(during.until_s, disturbed.until_s),
    }
    if (ordered_s := head.event_time_s("ordered")) is not None:
        spans["moving"] = Window(ordered_s, head.event_time_s("moved") or head.duration_s)
    edges_s = {head.event_time_s("warm") or 0.0, head.duration_s}.union(*spans.values())
    parts: dict[str, Window] = {}
    for from_s, until_s in pairwise(sorted(edges_s)):
        now = [name for name, span in spans.items() if span.from_s <= from_s < span.until_s]
        name = " and ".join(now) or ("after" if parts else "before")
        parts[f"{name} again" if name in parts else name] = Window(from_s, until_s)
    return parts


def _faulty(trial: Trial) -> Window:
    """The window from the start of the first fault's injection until the last fault had ended."""
    spans = [possible_fault_span(fault, trial.head.duration_s) for fault in trial.head.faults]
    return Window(min(span.from_s for span in spans), max(span.until_s for span in spans))


@conclude_each_trial
def measure_requests_by_phase(trial: Trial) -> Iterator[Finding]:
    """Tabulate availability, stale reads and latency before, during and after the faults."""
    if during := whole_fault_window(trial):
        template = "During the fault ({title}, {from_s} to {until_s}):"
        yield make_observation(template, title=trial.head.title, **during._asdict())
        yield from _by_mode(trial, during)
    yield _table(trial)


@conclude_each_trial
def check_rebalancing_ended(trial: Trial) -> Iterator[Finding]:
    """Check that the rebalancing ended, and tabulate what clients saw in each phase."""
    head = trial.head
    took_s = interpret_wait(trial, _took_s(trial), head.event_time_s("ordered"))
    serving = {state.node for state in trial.final}
    holding = {state.node for state in trial.final if state.primary and state.digest}
    breaches = (
        [Breach("partition transfers were still in progress at the end")] if took_s is None else []
    )
    breaches += [Breach(f"{node} holds no keys", node=node) for node in sorted(serving - holding)]
    yield REBALANCING_COMPLETES.judge(
        trial, len(serving), breaches=breaches, unknown=why_unknown(took_s)
    )
    yield Measurement("duration_of_the_move_s", _took_s(trial))
    ending = "did not complete" if took_s is None else "took {duration_of_the_move_s}"
    yield make_observation(
        f"Rebalancing {ending} ({{title}}). From the time it started:",
        title=head.title,
        duration_of_the_move_s=took_s,
    )
    yield from _by_mode(
        trial, Window(head.event_time_s("ordered") or head.duration_s, head.duration_s)
    )
    yield _table(trial)


@conclude_each_trial
def check_all_answered(trial: Trial) -> Iterator[Finding]:
    """Check that every request since the membership change was answered.

    If the members did not change, the requests since the fault count.
    """
    since_s = trial.head.event_time_s("ordered") or trial.head.event_time_s("broken") or 0.0
    asked = list(Window(since_s, trial.head.duration_s).select(trial))
    yield EVERY_REQUEST_SUCCEEDS.judge(
        trial, len(asked), {"from_s": since_s}, breaches=unanswered_breaches(asked)
    )


def _took_s(trial: Trial) -> float | None:
    ordered_s = trial.head.event_time_s("ordered")
    moved_s = trial.head.event_time_s("moved")
    return None if ordered_s is None or moved_s is None else moved_s - ordered_s


def _stale(trial: Trial, window: Window, mode: str, side: str | None = None) -> int | None:
    """The number of stale reads; None if no read could be checked."""
    reads = reads_in_window(check_reads(trial), *window)
    checked = [read.is_stale for read in reads if read.mode == mode and side in (None, read.side)]
    return sum(checked) if checked else None


def _by_mode(trial: Trial, window: Window) -> Iterator[Observation]:
    for mode in (mode.name for mode in trial.head.modes):
        if asked := [op for op in window.select(trial) if op.mode == mode]:
            answered = sum(op.is_answered for op in asked)
            stale = _stale(trial, window, mode)
            template = "With {mode}, {answered} of {sent} requests succeeded"
            template += "." if stale is None else " ({stale:stale read})."
            yield make_observation(
                template, mode=mode, answered=answered, sent=len(asked), stale=stale
            )


def _table(trial: Trial) -> ReportTable:
    rows = [
        {
            "phase": phase,
            "time_s": tuple(window),
            "mode": mode.name,
            "side": side,
            "requests": len(asked),
        }
        | {"answered_percent": percent_answered(asked)}
        | {
            "stale_reads": _stale(trial, window, mode.name, side),
            "p99_ms": latency_quantile_ms(asked, 0.99),
        }
        for phase, window in split_into_phases(trial).items()
        for mode in trial.head.modes
        for side in trial.head.sides or ["all"]
        if (asked := [op for op in window.select(trial) if (op.mode, op.side) == (mode.name, side)])
    ]
    return ReportTable(
        f"Client results by phase ({trial.name})",
        "Requests by the phase in which they were sent. With several faults, the phase “fault”"
        " includes the time between them. A read is stale if it missed a write that had been"
        " acknowledged on any side.",
        rows,
        "{} to {}",
    )

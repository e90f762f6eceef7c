"""Measurements shared by experiments with network partitions. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

from chaos.checkers.findings import (
    Finding,
    Measurement,
    Observation,
    Proportion,
    ReportTable,
    Unknown,
)
from chaos.checkers.predictions.availability import (
    count_requests_by_target,
    predicted_answered_percent,
    reachability_in_trial,
)
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import (
    Window,
    detected_fault_window,
    requests_in,
    steady_fault_window,
    whole_fault_window,
)
from chaos.checkers.rules import staleness
from chaos.checkers.rules.staleness import ReadStaleness
from chaos.checkers.support.counters import counter_increase
from chaos.experiments.experiment import conclude_each_trial, conclude_from_all_trials
from chaos.experiments.measurements.availability import ACTIONS
from chaos.experiments.measurements.impact import check_reads
from chaos.report.times import percent_answered

PEER_STATUSES: Final = ("opinions_changed_total",)

_LOOKS_MIN: Final = 3

_ReadsByTrial = Mapping[str, Sequence[ReadStaleness]]


def tabulate_availability_by_node(trial: Trial, action: str) -> ReportTable:
    """The percentage of requests that each node served, with the prediction."""
    window = steady_fault_window(trial)
    reaches = reachability_in_trial(trial)
    asked = [op for op in requests_in(trial, window) if op.action in ACTIONS[action]]

    def cell(node: str, mode: ConsistencyMode) -> tuple[float | None, float | None]:
        own = [op for op in asked if (op.node, op.mode) == (node, mode.name)]
        sent = count_requests_by_target(own, action)
        placed = trial.head.placements
        return percent_answered(own), predicted_answered_percent(
            sent, placed, mode, action, reaches
        )

    nodes = trial.head.nodes
    return ReportTable(
        f"{action.capitalize()}s by receiving node ({trial.name})",
        "Measured / predicted success rate in percent, after the partition was detected. The"
        " nodes reach different parts of the cluster, so a request may succeed on one node and"
        " fail on another.",
        [
            {"asked": node, "reaches": " ".join(o for o in nodes if o == node or reaches(node, o))}
            | {mode.name: cell(node, mode) for mode in trial.head.modes}
            for node in nodes
        ],
    )


@conclude_from_all_trials
def measure_stale_reads(trials: Sequence[Trial]) -> Iterator[Finding]:
    """The percentage of stale reads, over the whole partition and after its detection."""
    whole = {trial.name: _check_reads(trial, whole_fault_window(trial)) for trial in trials}
    detected = {trial.name: _check_reads(trial, steady_fault_window(trial)) for trial in trials}
    by_mode = staleness.staleness_by_mode(chain.from_iterable(whole.values()))
    values = {
        "whole_fault_stale": {
            mode: Proportion(result.stale, result.reads)
            for mode, result in by_mode.items()
            if result.stale
        },
        "whole_fault_stale_percent": _stale_percent_by_mode(whole),
        "stale_percent": _stale_percent_by_mode(detected),
    }
    template = "Stale reads from the start of the partition: {whole_fault_stale:with}."
    yield Observation(template, values, is_detail=True)
    yield _tabulate_reads("Stale reads after the partition was detected", trials, detected)
    yield _tabulate_reads("Stale reads from the start of the partition", trials, whole)


def _stale_percent_by_mode(reads: _ReadsByTrial) -> dict[str, float | None]:
    by_mode = staleness.staleness_by_mode(chain.from_iterable(reads.values()))
    return {mode: result.percent for mode, result in by_mode.items() if result.stale}


def _tabulate_reads(title: str, trials: Sequence[Trial], reads: _ReadsByTrial) -> ReportTable:
    shares = {
        (trial.name, *group): (share.percent, share.reads)
        for trial in trials
        for group, share in staleness.staleness_by_side(reads[trial.name]).items()
    }
    sides = [(trial.name, side) for trial in trials for side in trial.head.sides]
    return ReportTable(
        title,
        "Percentage of each side's successful reads. A read is stale if it misses a write that"
        " had been acknowledged on any side.",
        [
            {"mode": mode} | {f"side {s} ({t})": shares.get((t, mode, s)) for t, s in sides}
            for mode in dict.fromkeys(mode.name for trial in trials for mode in trial.head.modes)
        ],
        "{}% of {}",
    )


def _check_reads(trial: Trial, window: Window | None) -> Sequence[ReadStaleness]:
    return staleness.reads_in_window(check_reads(trial), *window) if window else ()


def status_changes_per_minute(trial: Trial) -> float | None:
    """How often a node marked another up or down during a steady split, per minute.

    None if samples are missing. The first is skipped: it may predate the detection.
    """
    window = detected_fault_window(trial)
    looks_s = [s.at_s for s in trial.samples if window and window.from_s <= s.at_s < window.until_s]
    if len(looks_s) < _LOOKS_MIN:
        return None
    _, from_s, *_, until_s = looks_s
    changed = counter_increase(trial, PEER_STATUSES, from_s, until_s)
    if isinstance(changed, Unknown):
        return None
    return 60 * changed / (until_s - from_s) / len(trial.head.nodes)


@conclude_each_trial
def measure_detection_time(trial: Trial) -> Iterator[Finding]:
    """Measure the time from the cut until every node had detected it."""
    detected_s = trial.head.event_time_s("detected")
    begun_s = trial.head.faults[0].began.until_s
    took_s = None if detected_s is None else detected_s - begun_s
    yield Measurement("until_every_node_had_detected_the_split_s", took_s)

"""The experiment `cap` for a user's own settings, given with `--config` or `--quorum`."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from chaos.checkers.findings import (
    ClientImpact,
    Findings,
    Observation,
    Proportion,
    collect_findings,
    make_observation,
    sum_proportions,
)
from chaos.checkers.recordings.modes import BUCKET_TYPES, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Recording, Trial
from chaos.checkers.recordings.windows import requests_in, whole_fault_window
from chaos.checkers.support.messages import join_words
from chaos.experiments.catalogue.cap import CapTradeOff, plan_partition
from chaos.experiments.chosen_quorums import ChosenQuorums
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.impact import measure_impact, measure_impact_map
from chaos.experiments.trial.plan import MAJORITY, MINORITY, TrialPlan
from chaos.report.words import format_count

_TOTAL_RATE_HZ_MAX: Final = 48
"""Updates per second in all modes together, so that many rows do not overload the machine."""

_ANOMALIES: Final[Mapping[str, Callable[[ClientImpact], Proportion]]] = {
    "Stale reads during the partition": lambda row: row.during.stale,
    "Lost writes": lambda row: row.lost,
    "Reads with conflicts": lambda row: row.conflicts,
}


class ChosenCapTradeOff(Experiment):
    """What a partition costs each quorum setting."""

    id = CapTradeOff.id
    name = CapTradeOff.name
    displayed_title = CapTradeOff.displayed_title
    footnote = "Rows show N/R/W, the kind of quorum and the conflict policy."
    hypothesis = (
        "During a network partition, each setting either fails requests or returns stale reads."
    )
    faults = CapTradeOff.faults
    must_hold = (
        "Only last write wins may lose an acknowledged write. Reads are never stale if their quorum"
        " shares a primary with every write quorum."
    )
    predicted = "The placement of each key determines which requests succeed."
    is_brief = True

    def __init__(self, chosen: ChosenQuorums) -> None:
        self.chosen = chosen

    @property
    def command(self) -> str:
        return f"{super().command} {self.chosen.options}"

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        labels = self.chosen.labels
        modes = [mode.with_title(labels.get(mode.name, "")) for mode in self.chosen.modes]
        plan = plan_partition(modes, cuts, seed)
        cluster = {"bucket_types": {**BUCKET_TYPES, **self.chosen.bucket_types}}
        rate_hz_max = _TOTAL_RATE_HZ_MAX / len(modes)
        load = [replace(flow, rate_hz=min(flow.rate_hz, rate_hz_max)) for flow in plan.load]
        return (replace(plan, load=load, cluster=cluster),)

    def conclude(self, recording: Recording) -> Findings:
        [trial] = recording.trials
        found = collect_findings(
            [
                *_describe_failures(trial),
                *_describe_anomalies(trial),
                *self.chosen.describe_omissions(),
                check_predicted_availability([trial]),
            ]
        )
        points = measure_impact_map(trial, "network partition 2 | 3")
        return msgspec.structs.replace(found, impact_map=tuple(points))


def _describe_failures(trial: Trial) -> Iterator[Observation]:
    """Report writes and reads separately, because the table adds them up."""
    requests = requests_in(trial, whole_fault_window(trial))
    writes = [request for request in requests if request.is_write]
    reads = [request for request in requests if not request.is_write]
    writable = []
    for mode in trial.head.modes:
        counts = [_count_failures(writes, mode, side) for side in (MINORITY, MAJORITY)]
        if all(count.checked and not count.affected for count in counts):
            writable.append(_short_name(mode))
    yield _list_modes("Writable on both sides", writable)
    for action, sent in (("Writes", writes), ("Reads", reads)):
        for side in (MINORITY, MAJORITY):
            failing = [
                f"{_short_name(mode)} ({format_count(count)})"
                for mode in trial.head.modes
                if (count := _count_failures(sent, mode, side)).affected
            ]
            if failing:
                yield _list_modes(f"{action} failed on the {side} side", failing)


def _describe_anomalies(trial: Trial) -> Iterator[Observation]:
    impact = list(measure_impact(trial))
    for heading, count_of in _ANOMALIES.items():
        counts = {
            _short_name(mode): sum_proportions(
                count_of(row) for row in impact if row.mode == mode.name
            )
            for mode in trial.head.modes
        }
        yield _list_modes(heading, [name for name, count in counts.items() if count.affected])
        if unchecked := [name for name, count in counts.items() if not count.checked]:
            yield _list_modes("Nothing could be checked for", unchecked)


def _count_failures(requests: Sequence[Operation], mode: ConsistencyMode, side: str) -> Proportion:
    own = [request for request in requests if (request.mode, request.side) == (mode.name, side)]
    return Proportion(sum(not request.is_answered for request in own), len(own))


def _short_name(mode: ConsistencyMode) -> str:
    return mode.name if mode.policy else mode.label


def _list_modes(heading: str, names: Sequence[str]) -> Observation:
    return make_observation(f"{heading}: {{modes}}.", modes=join_words(names) or "none")

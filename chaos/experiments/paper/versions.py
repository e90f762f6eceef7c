"""Section 6.3: how many versions reads return, by number of writers and by fault.

This section is simulated. On real nodes, the chance that two updates overlap would depend on the
speed of the machine.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from chaos.checkers.outcomes import LabVerdict, outcomes_deciding_verdict
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.uncertainty import wilson_interval
from chaos.experiments.catalogue.halves import split_in_halves
from chaos.experiments.experiment import Experiment
from chaos.experiments.paper.testbed import Testbed
from chaos.experiments.runner.judging import judge_run
from chaos.experiments.runner.real_run import RunRequest
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from chaos.experiments.trial.plan import NODES, LoadSpec, TrialPlan
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.report.paper.content import (
    SIMULATED,
    Check,
    Comparison,
    Conclusion,
    Panel,
    SectionReport,
)
from chaos.report.tables import format_table
from chaos.report.times import requests_under_load
from chaos.report.words import format_number, percent
from chaos.workloads.shared_updates import THINK_S, SharedUpdates

HEALTHY = "healthy"
CRASH = "crash"
PARTITION = "partition"

_WRITERS_PER_KEY: Final = (1, 2, 4, 8)
_RARE_SHARE: Final = 0.01
_VERSION_LABELS: Final = {1: "one version", 2: "two versions", 3: "three or more"}


class Results(Struct):
    """The raw numbers.

    Attributes:
        phase_s: the duration of the fault, and of the load before and after it.
        reads: the number of reads by fault, by writers per key, and by versions returned.
        violated: the lab's rules that failed.
        unverified: the lab's rules that could not be verified, such as a fault's effect.
    """

    phase_s: float
    reads: dict[str, dict[int, dict[int, int]]]
    violated: list[str]
    unverified: list[str]


class DivergentVersions(Experiment):
    """Siblings caused by concurrent writers and by faults."""

    id = name = "paper"
    hypothesis = "Concurrent writers create more siblings than faults do."
    faults = "A node crashes, or two nodes are partitioned from the other three."
    must_hold = "The standard invariants."
    calm_trials = frozenset({HEALTHY})

    def __init__(self, phase_s: float, total_writers: int) -> None:
        self._phase_s = phase_s
        self._total_writers = total_writers

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        load = [
            LoadSpec(
                workload=SharedUpdates,
                mode=SLOPPY,
                rate_hz=self._total_writers,
                options={
                    "keys": self._total_writers // writers,
                    "writers": writers,
                    "name": f"writers{writers}",
                },
                at_random=True,
            )
            for writers in _WRITERS_PER_KEY
        ]
        faults = {
            HEALTHY: [],
            CRASH: [Fault.of("kill", NODES[-1])],
            PARTITION: [split_in_halves(cuts[0])],
        }
        return tuple(
            TrialPlan(
                name=name,
                title=name,
                load=load,
                faults=[ScheduledFault(fault, self._phase_s) for fault in planned],
                calm_s=self._phase_s if planned else 3 * self._phase_s,
                after_s=self._phase_s,
                light_sampling=True,
                latency_spikes=False,
            )
            for name, planned in faults.items()
        )


def measure(testbed: Testbed) -> Results:
    """Simulate the trials, and check them against the lab's standard rules."""
    from chaos.experiments.runner import simulated_run  # imports the store

    phase_s = testbed.size(10.0, short=2.0)
    experiment = DivergentVersions(phase_s, testbed.size(32, short=8))
    request = RunRequest(
        experiment=experiment,
        seed=testbed.rng.getrandbits(32),
        cuts=("drop",),
        command=f"{experiment.command} --section 6.3",
        directory=testbed.directory,
        wiring=ClusterOverrides(),
    )
    recording = simulated_run.run(request, testbed.progress)
    rules = outcomes_deciding_verdict(judge_run(experiment, recording).findings.rules)
    violated, unverified = (
        [
            f"{outcome.statement} ({outcome.trial or 'all trials'})"
            for outcome in rules
            if outcome.verdict is verdict
        ]
        for verdict in (LabVerdict.FAIL, LabVerdict.INVALID)
    )
    reads = {
        trial.name: {writers: _count_versions(trial, writers) for writers in _WRITERS_PER_KEY}
        for trial in recording.trials
    }
    return Results(phase_s, reads, violated, unverified)


def _count_versions(trial: Trial, writers: int) -> dict[int, int]:
    requests = (op for op in requests_under_load(trial) if op.workload == f"writers{writers}")
    return dict(Counter(len(op.shown) for op in requests if op.shown and not op.is_write))


def _percent_with(versions: int, reads: Mapping[int, int]) -> float | None:
    matching = sum(n for seen, n in reads.items() if min(seen, max(_VERSION_LABELS)) == versions)
    return percent(matching, sum(reads.values()))


def _divergent_interval(reads: Mapping[int, int]) -> tuple[float, float]:
    total = sum(reads.values())
    return wilson_interval(1 - reads.get(1, 0) / total, total) if total else (0.0, 1.0)


def _describe_divergence(reads: Mapping[int, int]) -> str:
    total = sum(reads.values())
    return f"{format_number(percent(total - reads.get(1, 0), total), '%')} of {total:,} reads"


def _compare_intervals(higher: tuple[float, float], lower: tuple[float, float]) -> Conclusion:
    if higher[0] > lower[1]:
        return Conclusion.REPRODUCED
    return Conclusion.NOT_REPRODUCED if higher[1] < lower[0] else Conclusion.INCONCLUSIVE


def conclude(results: Results) -> SectionReport:
    """Compare the results with the paper's profile of the shopping cart service."""
    healthy = results.reads[HEALTHY]
    most = max(healthy)
    unread = [
        f"every workload has reads ({trial})"
        for trial, by_writers in results.reads.items()
        if not all(sum(reads.values()) for reads in by_writers.values())
    ]
    problems = "; ".join([*results.violated, *results.unverified, *unread])
    check = Check(
        not problems,
        f"Not verified: {problems}."
        if problems
        else "Both faults took effect, the load was sent, and the lab's standard invariants held.",
    )
    # A lone writer on a healthy cluster cannot cause siblings, so it is no evidence.
    rare = Comparison(
        "Divergence is rare: over one day, 99.94% of shopping cart requests saw a single version"
        " (tested here with two writers per key).",
        f"With one writer per key and no fault, {_describe_divergence(healthy[1])} returned several"
        f" versions. With two writers, {_describe_divergence(healthy[2])} did. The paper does not"
        " say how often its writers overlap.",
        f"with two writers, the share is below {_RARE_SHARE:.0%}; inconclusive if its 95%"
        f" confidence interval includes {_RARE_SHARE:.0%}",
        _compare_intervals((_RARE_SHARE, _RARE_SHARE), _divergent_interval(healthy[2])),
        SIMULATED,
    )
    causes = [
        Comparison(
            f"Concurrent writers cause more divergence than failures do"
            f" (here, {most} writers and a {fault}).",
            f"With {most} writers and no fault, {_describe_divergence(healthy[most])} returned"
            f" several versions. With one writer and a {fault},"
            f" {_describe_divergence(results.reads[fault][1])} did. The result depends on the"
            f" number of writers: with two and no fault, {_describe_divergence(healthy[2])} did.",
            "the first share is higher; inconclusive if the 95% confidence intervals overlap",
            _compare_intervals(
                _divergent_interval(healthy[most]), _divergent_interval(results.reads[fault][1])
            ),
            SIMULATED,
        )
        for fault in (CRASH, PARTITION)
    ]
    panels = [
        Panel(
            title=f"Reads with {label} (%)",
            x_label="writers per key",
            groups=list(map(str, healthy)),
            series={
                fault: [_percent_with(versions, reads) for reads in by_writers.values()]
                for fault, by_writers in results.reads.items()
            },
            source=SIMULATED,
        )
        for versions, label in _VERSION_LABELS.items()
    ]
    rows = (
        {"trial": fault, "writers": writers, "reads": sum(reads.values())}
        | {f"{label}_percent": _percent_with(n, reads) for n, label in _VERSION_LABELS.items()}
        for fault, by_writers in results.reads.items()
        for writers, reads in by_writers.items()
    )
    return SectionReport(
        method="Five nodes run the real code with simulated time, network and disks. About once a"
        f" second, each writer reads its key, waits {1000 * THINK_S:g} ms, and writes it back with"
        " the context. Every request goes to a random node. For the middle"
        f" {results.phase_s:g} s of {3 * results.phase_s:g} s, one node is down, or two are"
        " partitioned from the other three. All reads that return a value are counted. The shares"
        " depend on these choices, and the paper does not describe its own workload or faults."
        " The confidence intervals treat reads as independent, so they are somewhat too narrow.",
        comparisons=[comparison.require(check) for comparison in (rare, *causes)],
        checks=[check],
        panels=[panels[:1], panels[1:]],
        tables=[format_table("Reads by number of versions (simulated)", "", rows)],
        violations=results.violated,
    )

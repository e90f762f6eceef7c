"""E48: latency and errors from the first moment of a fault, with hedging on and off.

The target is the Dynamo paper's example SLA (section 2.2).
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from chaos.checkers.findings import (
    Finding,
    LatencyTarget,
    Table,
    make_measurements,
    make_observation,
)
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import LATE, Operation, Trial
from chaos.checkers.support.spans import possible_fault_span
from chaos.experiments.catalogue.halves import split_in_halves
from chaos.experiments.experiment import Experiment, conclude_from_all_trials
from chaos.experiments.trial.plan import NODES, PARTITIONS, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import preferred_cut
from chaos.faults.schedule import ScheduledFault
from chaos.report.times import quantile, requests_under_load
from chaos.report.words import percent
from chaos.workloads.registers import Registers

LIMIT_MS: Final = 300
ON_TIME_PERCENT_MIN: Final = 99.9

HEDGED, UNHEDGED = "hedging-on", "hedging-off"

MEETS_SLA: Final = Rule(
    f"with hedging, {ON_TIME_PERCENT_MIN}% of requests succeed within {LIMIT_MS} ms",
    "request",
    needs_cases=True,
)

_FAULTY_NODE: Final = NODES[-1]
_DELAY_MS: Final = 400
_FAULT_S: Final = 4.0
_RECOVERY_S: Final = 3.0
_RATE_HZ: Final = 120

_LAB_DELAY_S_MAX: Final = 0.1
"""If the lab falls this far behind its own schedule, the machine may have caused an SLA miss."""

_PRODUCTION_TIMING: Final = {
    "heartbeat_interval_s": 0.5,
    "gossip_interval_s": 0.5,
    "replica_timeout_s": 2.0,
}
"""The store's defaults. The lab's usual, shorter intervals would understate the detection time."""


@conclude_from_all_trials
def measure_sla(trials: Sequence[Trial]) -> Iterator[Finding]:
    """Measure every request of each trial, and check the SLA for the trial with hedging."""
    for trial in trials:
        results = _summarize(requests_under_load(trial))
        yield LatencyTarget(trial=trial.name, limit_ms=LIMIT_MS)
        yield from make_measurements(trial.head.title, **results)
        yield make_observation(
            "With {setting}, {failed} of {requests:request} failed, and {late} more took longer"
            " than {limit_ms}.",
            setting=trial.head.title,
            limit_ms=LIMIT_MS,
            **results,
        )
        if trial.name == HEDGED:
            yield _check_sla(trial)
    yield Table(
        "Results by fault",
        f"Late requests succeeded after more than {LIMIT_MS} ms. Latencies include failures.",
        [
            {"trial": trial.head.title, "fault": fault.description}
            | _summarize([*possible_fault_span(fault, trial.head.duration_s).select(trial)])
            for trial in trials
            for fault in trial.head.faults
        ],
    )


def _summarize(requests: Sequence[Operation]) -> dict[str, float | None]:
    latencies_ms = [1000 * request.latency_s for request in requests]
    return {
        "requests": len(requests),
        "failed": sum(not request.is_answered for request in requests),
        "late": sum(request.is_answered and _misses_sla(request) for request in requests),
        "p50_ms": quantile(latencies_ms, 0.5),
        "p99.9_ms": quantile(latencies_ms, 0.999),
    }


def _misses_sla(request: Operation) -> bool:
    return not request.is_answered or 1000 * request.latency_s > LIMIT_MS


def _is_interrupted_write(request: Operation, trial: Trial) -> bool:
    """Whether a write was in flight, and not yet late, when a fault began.

    Its coordinator may already have received it, so it cannot safely be sent elsewhere.
    """
    on_time_until_s = min(request.returned_s, request.intended_s + LIMIT_MS / 1000)
    return request.is_write and any(
        request.invoked_s <= fault.began.until_s and fault.began.from_s <= on_time_until_s
        for fault in trial.head.faults
    )


def _check_sla(trial: Trial) -> RuleOutcome:
    requests = requests_under_load(trial)
    covered = [request for request in requests if not _is_interrupted_write(request, trial)]
    misses = [
        Breach(f"{op.label}: {op.error or f'took {1000 * op.latency_s:.0f} ms'}", (op.index,))
        for op in filter(_misses_sla, covered)
    ]
    numbers = {"missed": len(misses), "excluded_writes": len(requests) - len(covered)}
    if (percent(len(covered) - len(misses), len(covered)) or 0) >= ON_TIME_PERCENT_MIN:
        return MEETS_SLA.judge(trial, len(covered), numbers)
    unknown = ""
    if (delay_s := trial.head.figures.get(LATE, 0.0)) > _LAB_DELAY_S_MAX:
        unknown = f"the machine delayed the lab by {1000 * delay_s:.0f} ms; retry when it is idle"
    return MEETS_SLA.judge(trial, len(covered), numbers, breaches=misses, unknown=unknown)


class Sla(Experiment):
    """Latency and errors during faults, with and without hedging."""

    id = "E48"
    name = "sla"
    hypothesis = (
        "With hedging, sloppy requests route around an unresponsive node without waiting for"
        " failure detection. Without hedging, some requests stall at the start of each fault."
    )
    faults = (
        f"Three faults of {_FAULT_S:g} s each: {_FAULTY_NODE} is paused, its links are delayed by"
        f" {_DELAY_MS} ms, and n1 and n2 are partitioned from the rest. Clients use every node"
        f" except {_FAULTY_NODE}, and do not retry."
    )
    must_hold = (
        f"With hedging, {ON_TIME_PERCENT_MIN}% of requests succeed within {LIMIT_MS} ms. Writes"
        " that are in flight when a fault begins are excluded from this check, but are included in"
        " the chart and measurements."
    )
    expect = (measure_sla,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        faults = (
            Fault.of("pause", _FAULTY_NODE),
            Fault.of("delay", _FAULTY_NODE, delay_ms=_DELAY_MS),
            split_in_halves(preferred_cut(cuts)),
        )
        [load] = load_per_mode([SLOPPY], Registers, _RATE_HZ, keys=PARTITIONS)
        hedged = TrialPlan(
            name=HEDGED,
            title="hedging on",
            sides={"clients": NODES[:-1]},
            node=_PRODUCTION_TIMING,
            load=[replace(load, seed=str(seed))],
            faults=[
                ScheduledFault(fault, _FAULT_S, at_s=number * (_FAULT_S + _RECOVERY_S))
                for number, fault in enumerate(faults)
            ],
            after_s=_RECOVERY_S,
            light_sampling=True,
        )
        disabled = {**_PRODUCTION_TIMING, "hedge_delay_s": 0.0}
        return replace(hedged, name=UNHEDGED, title="hedging off", node=disabled), hedged

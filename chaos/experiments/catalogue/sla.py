"""E48: what hedging and the grace period for primaries do to latency and to correctness.

The target is the Dynamo paper's example SLA (section 2.2).
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, replace
from typing import Any, Final, NamedTuple

from chaos.checkers.findings import (
    Finding,
    LatencyTarget,
    ReportTable,
    make_measurements,
    make_observation,
)
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY, SLOPPY_LWW, ConsistencyMode
from chaos.checkers.recordings.recording import LATE, Operation, Trial
from chaos.checkers.rules.last_write_wins import find_anomalies, find_lost_updates
from chaos.checkers.rules.latency_guarantee import LIMIT_MS, Exclusion, LatencyGuarantee
from chaos.checkers.support.blind_spots import describe_busy_machine
from chaos.checkers.support.spans import possible_fault_span
from chaos.experiments.catalogue.halves import SIDES, split_in_halves
from chaos.experiments.experiment import Experiment, conclude_from_all_trials
from chaos.experiments.trial.deployments.dynamo_nodes import NODE
from chaos.experiments.trial.plan import NODES, PARTITIONS, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import preferred_cut
from chaos.faults.schedule import ScheduledFault
from chaos.report.times import quantile, requests_under_load
from chaos.report.words import percent
from chaos.workloads.registers import Registers
from chaos.workloads.serial_updates import SerialUpdates
from dynamo.settings.schema import ClusterConfig, NodeConfig

ON_TIME_PERCENT_MIN: Final = 99.9

_DEFAULTS: Final[Mapping[str, Any]] = {
    setting.name: setting.default for setting in (*fields(NodeConfig), *fields(ClusterConfig))
}

GRACE_S: Final[float] = _DEFAULTS["primary_grace_s"]

HEDGED = "hedging-on"
UNHEDGED = "hedging-off"
NO_GRACE = "no-grace"

WITHOUT_SIBLINGS: Final = SLOPPY_LWW

_TARGET: Final = f"{ON_TIME_PERCENT_MIN}% of requests succeed within {LIMIT_MS} ms"
_COVERED_TARGET: Final = f"{ON_TIME_PERCENT_MIN}% of covered requests succeed within {LIMIT_MS} ms"

MEETS_SLA: Final = Rule(
    "the SLA is met with siblings",
    "request",
    needs_cases=True,
    statement=f"in the bucket with siblings, {_COVERED_TARGET}",
)
MEETS_SLA_AFTER_GRACE: Final = Rule(
    "the SLA is met with last write wins",
    "request",
    needs_cases=True,
    statement=f"in the last-write-wins bucket, {_COVERED_TARGET}, plus the {GRACE_S:g} s"
    " grace period if cut off from most of their primaries",
)
READS_ARE_CURRENT: Final = Rule(
    "with the grace period, a bucket without siblings has no stale read before the partition",
    "read",
    needs_cases=True,
)

_FAULTY_NODE: Final = NODES[-1]
_DELAY_MS: Final = 400
_FAULT_S: Final = 3.0
_RECOVERY_S: Final = 2.0
_STALLS: Final = 3
_STALL_S: Final = 0.5
_STALL_DELAY_MS: Final = 200
"""A delayed round trip exceeds the SLA, but ends well within the clients' timeout."""
_STALL_INTERVAL_S: Final = 1.5
_RATE_HZ: Final = 60
"""Requests per second to each of the two buckets."""

_FULL_LOAD_CORES: Final = 3
"""The lab, the proxy and the nodes share the CPU, and need spare capacity when a fault ends.

With two cores, each bucket still gets about the thousand requests that a 99.9% target calls for.
"""

_UPDATED_KEYS: Final = 12
"""Few enough that some keys are updated twice within one brief stall."""

_LAB_DELAY_S_MAX: Final = 0.1
"""If the lab falls this far behind its own schedule, the machine may have caused an SLA miss."""

_CLIENT_TIMEOUT_S: Final = 10.0
"""The Python client's default. Nodes would shorten the grace period to fit the lab's usual 1 s."""

_PRODUCTION_TIMING: Final = {name: _DEFAULTS[name] for name in NODE if name.endswith("_s")}
"""The store's defaults. The lab's usual, shorter intervals would understate the detection time."""


@conclude_from_all_trials
def measure_sla(trials: Sequence[Trial]) -> Iterator[Finding]:
    """Measure every request of each trial, and check the trial with the default settings."""
    for trial in trials:
        results = _summarize(trial, requests_under_load(trial))
        yield LatencyTarget(trial=trial.name, limit_ms=LIMIT_MS)
        yield from make_measurements(trial.head.title, **results)
        yield make_observation(
            "With {setting}, {failed} of {requests:request} failed, and {late} more took longer"
            " than {limit_ms}. The bucket without siblings had {stale_reads:stale read} and"
            " {lost_updates:lost update}, which discarded {lost_writes:acknowledged write}.",
            lost_writes=find_lost_updates(trial).lost,
            setting=trial.head.title,
            limit_ms=LIMIT_MS,
            **results,
        )
        if trial.name == HEDGED:
            yield _check_sla(trial, SLOPPY, MEETS_SLA)
            yield _check_sla(trial, WITHOUT_SIBLINGS, MEETS_SLA_AFTER_GRACE)
            yield _check_reads(trial)
    yield ReportTable(
        "Results by fault",
        f"Late requests succeeded after more than {LIMIT_MS} ms. Latencies include failures."
        " Stale reads and lost updates are counted in the bucket without siblings.",
        [
            {"trial": trial.head.title, "fault": fault.description}
            | _summarize(
                trial, list(possible_fault_span(fault, trial.head.duration_s).select(trial))
            )
            for trial in trials
            for fault in trial.head.faults
        ],
    )
    yield _tabulate_guarantee(trials)
    for trial in trials:
        if trial.name == HEDGED:
            yield from _list_requests(trial)


def _summarize(trial: Trial, requests: Sequence[Operation]) -> dict[str, float | None]:
    latencies_ms = [1000 * request.latency_s for request in requests]
    stale, lost = find_anomalies(trial)
    return {
        "requests": len(requests),
        "failed": sum(not request.is_answered for request in requests),
        "late": sum(request.is_answered and _misses_sla(request) for request in requests),
        "p50_ms": quantile(latencies_ms, 0.5),
        "p99.9_ms": quantile(latencies_ms, 0.999),
        "stale_reads": sum(request.index in stale for request in requests),
        "lost_updates": sum(request.index in lost for request in requests),
    }


def _misses_sla(request: Operation, limit_ms: float = LIMIT_MS) -> bool:
    return not request.is_answered or 1000 * request.latency_s > limit_ms


class _BucketResult(NamedTuple):
    """One bucket's requests. The `missed` ones are `covered`, and failed or exceeded their limit.

    `limit_ms` applies to those that were cut off from most of their primaries.
    """

    limit_ms: float
    covered: list[Operation]
    missed: list[Operation]
    excluded: dict[Exclusion, list[Operation]]

    @property
    def is_met(self) -> bool:
        on_time = len(self.covered) - len(self.missed)
        return (percent(on_time, len(self.covered)) or 0) >= ON_TIME_PERCENT_MIN


def _classify_requests(trial: Trial, mode: ConsistencyMode) -> _BucketResult:
    guarantee = LatencyGuarantee(trial)
    limit_ms = LIMIT_MS + 1000 * GRACE_S if mode == WITHOUT_SIBLINGS else LIMIT_MS
    result = _BucketResult(limit_ms, covered=[], missed=[], excluded={})
    for request in requests_under_load(trial):
        if request.mode != mode.name:
            continue
        if exclusion := guarantee.find_exclusion(request):
            result.excluded.setdefault(exclusion, []).append(request)
            continue
        result.covered.append(request)
        if _misses_sla(request, limit_ms if guarantee.is_cut_off(request) else LIMIT_MS):
            result.missed.append(request)
    return result


def _check_sla(trial: Trial, mode: ConsistencyMode, rule: Rule) -> RuleOutcome:
    result = _classify_requests(trial, mode)
    excluded = [request for requests in result.excluded.values() for request in requests]
    numbers = {
        "p99.9_ms": quantile([1000 * request.latency_s for request in result.covered], 0.999),
        "missed": len(result.missed),
        "waited_for_primaries": sum(map(_misses_sla, result.covered)) - len(result.missed),
        "excluded_writes": sum(request.is_write for request in excluded),
        "excluded_reads": sum(not request.is_write for request in excluded),
    }
    remarks = [
        f"{len(requests)} excluded because {reason}"
        f" ({sum(_misses_sla(request, result.limit_ms) for request in requests)} late or failed)"
        for reason, requests in result.excluded.items()
    ]
    if result.is_met:
        return rule.judge(trial, len(result.covered), numbers, remark="; ".join(remarks))
    return rule.judge(
        trial,
        len(result.covered),
        numbers,
        breaches=map(LatencyGuarantee(trial).make_breach, result.missed),
        unknown=_describe_busy_machine(trial),
        remark="; ".join(remarks),
    )


def _list_requests(trial: Trial) -> Iterator[ReportTable]:
    """List each request that missed the guarantee, and each one that the guarantee excludes."""
    describe = LatencyGuarantee(trial).describe_request
    missed = []
    excluded = []
    for mode in (SLOPPY, WITHOUT_SIBLINGS):
        result = _classify_requests(trial, mode)
        missed += [{"mode": mode.name, "request": describe(request)} for request in result.missed]
        excluded += [
            {"mode": mode.name, "reason": reason.value, "request": describe(request)}
            for reason, requests in result.excluded.items()
            for request in requests
        ]
    if missed:
        note = "A gap of 100 ms or more in all client traffic suggests that the machine stalled."
        yield ReportTable("Covered requests that were late or failed", note, missed)
    if excluded:
        note = "Exclusions follow from the faults and the key's primaries, regardless of latency."
        yield ReportTable("Requests that the guarantee excludes", note, excluded)


def _describe_guarantee(trial: Trial, result: _BucketResult) -> str:
    if result.is_met:
        return "met"
    is_known = result.covered and not _describe_busy_machine(trial)
    return "not met" if is_known else "not known"


def _tabulate_guarantee(trials: Sequence[Trial]) -> ReportTable:
    records = []
    for trial in trials:
        for mode in (SLOPPY, WITHOUT_SIBLINGS):
            result = _classify_requests(trial, mode)
            records.append(
                {
                    "trial": trial.head.title,
                    "mode": mode.name,
                    "limit_ms": result.limit_ms,
                    "late_or_failed": (len(result.missed), len(result.covered)),
                    "excluded": sum(map(len, result.excluded.values())),
                    "guarantee": _describe_guarantee(trial, result),
                }
            )
    note = "Only the trial with the default settings decides the run's verdict."
    return ReportTable("The latency guarantee with each setting", note, records, "{}/{}")


def _check_reads(trial: Trial) -> RuleOutcome:
    partitions_s = [fault.began.from_s for fault in trial.head.faults if fault.kind == "cut"]
    until_s = min(partitions_s, default=trial.head.duration_s)
    reads = [
        op
        for op in requests_under_load(trial)
        if op.mode == WITHOUT_SIBLINGS.name and op.is_answered and not op.is_write
        if op.returned_s < until_s
    ]
    stale = find_anomalies(trial).stale_reads
    breaches = [Breach(f"{op.label} was stale", (op.index,)) for op in reads if op.index in stale]
    unknown = _describe_busy_machine(trial) if breaches else ""
    return READS_ARE_CURRENT.judge(trial, len(reads), breaches=breaches, unknown=unknown)


def _describe_busy_machine(trial: Trial) -> str:
    if (delay_s := trial.head.figures.get(LATE, 0.0)) <= _LAB_DELAY_S_MAX:
        return describe_busy_machine(trial)
    return (
        f"the lab itself fell {1000 * delay_s:.0f} ms behind schedule, so this machine is too busy"
        " or too slow to measure latency; stop other programs, or use --simulated"
    )


def _schedule_faults(cut: str) -> list[ScheduledFault]:
    single_faults = (
        Fault.of("pause", _FAULTY_NODE),
        Fault.of("delay", _FAULTY_NODE, delay_ms=_DELAY_MS),
        Fault.of("slow-disk", _FAULTY_NODE, delay_ms=_DELAY_MS),
    )
    stall = Fault.of("delay", *SIDES.values(), delay_ms=_STALL_DELAY_MS)
    schedule = []
    at_s = 0.0
    for fault in single_faults:
        schedule.append(ScheduledFault(fault, _FAULT_S, at_s=at_s))
        at_s += _FAULT_S + _RECOVERY_S
    for _ in range(_STALLS):
        schedule.append(ScheduledFault(stall, _STALL_S, at_s=at_s))
        at_s += _STALL_INTERVAL_S
    return [*schedule, ScheduledFault(split_in_halves(cut), _FAULT_S, at_s=at_s)]


class Sla(Experiment):
    """Latency and lost updates during faults, with and without hedging."""

    id = "E48"
    name = "sla"
    hypothesis = (
        "With hedging, sloppy requests route around an unresponsive node without waiting for"
        " failure detection. Without hedging, some requests stall at the start of each fault."
        " Without the grace period for primaries, even a brief stall loses updates."
    )
    faults = (
        f"{_FAULTY_NODE} is paused, and then its links and its disk are delayed by {_DELAY_MS} ms,"
        f" for {_FAULT_S:g} s each. The links from n1 and n2 to the rest then stall {_STALLS} times"
        f" for {_STALL_S:g} s, and are finally cut for {_FAULT_S:g} s. Clients use every node"
        f" except {_FAULTY_NODE}, and do not retry."
    )
    must_hold = (
        f"With the default settings, {_TARGET} in the bucket with siblings. In the last-write-wins"
        f" bucket, a request that is cut off from most of its primaries may take {GRACE_S:g} s"
        " longer, and no read is stale before the partition. Requests that the documented guarantee"
        " excludes are listed separately, and are included in the chart and measurements."
    )
    expect = (measure_sla,)
    has_headline_rules = True

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        loads = (
            *load_per_mode([SLOPPY], Registers, _RATE_HZ, keys=PARTITIONS),
            *load_per_mode([WITHOUT_SIBLINGS], SerialUpdates, _RATE_HZ / 2, keys=_UPDATED_KEYS),
        )
        hedged = TrialPlan(
            name=HEDGED,
            title="hedging and grace period (default)",
            sides={"clients": NODES[:-1]},
            node=_PRODUCTION_TIMING,
            cluster={"stragglers_s_max": _DEFAULTS["stragglers_s_max"]},
            load=[replace(load, seed=f"{seed} {load.mode.name}") for load in loads],
            faults=_schedule_faults(preferred_cut(cuts)),
            after_s=_RECOVERY_S,
            client_timeout_s=_CLIENT_TIMEOUT_S,
            light_sampling=True,
            samples_replicas=False,  # these bursts of requests would delay the measured ones
            full_load_cores=_FULL_LOAD_CORES,
            latency_spikes=False,  # they would be unrecorded faults on the healthy nodes
        )
        disabled = {**_PRODUCTION_TIMING, "hedge_delay_s": 0.0}
        no_grace = {**_PRODUCTION_TIMING, "primary_grace_s": 0.0}
        return (
            replace(hedged, name=UNHEDGED, title="hedging off", node=disabled),
            replace(hedged, name=NO_GRACE, title="hedging but no grace period", node=no_grace),
            hedged,
        )

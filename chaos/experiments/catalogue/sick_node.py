"""E46: the links of one node are very slow. A second trial kills that node, for comparison."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, Measurement, Observation
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.modes import SLOPPY, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import TAIL_S, Window, requests_in, whole_fault_window
from chaos.checkers.support.spans import certain_fault_span
from chaos.experiments.experiment import Experiment, conclude_from_all_trials
from chaos.experiments.measurements.availability import latency_quantile_ms
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.report.times import count_answered, percent_answered
from chaos.workloads.redis_clients import REDIS, RedisUseCases
from chaos.workloads.registers import Registers

LATENCY_MS: Final = 400
"""The delay on the slow node's links, in each direction. With much more, its handshakes fail, and
it simply counts as down."""

FAULT_S: Final = 25.0
NOTICED_S: Final = 5.0
ANSWERED_PERCENT_MIN: Final = 99.0
P99_FACTOR_MAX: Final = 2

LOAD: Final = (
    *load_per_mode([SLOPPY], Registers, 50, keys=60),
    *load_per_mode([REDIS], RedisUseCases, 20, name="sessions", keys=20),
    *load_per_mode([REDIS], RedisUseCases, 30, name="counters", keys=20),
)

AVAILABLE_WITH_SLOW_NODE: Final = Rule(
    "requests succeed while a node is degraded",
    "request",
    statement=f"{ANSWERED_PERCENT_MIN:g}% of requests succeed after a node has been slow"
    f" for {NOTICED_S:g} s",
)
TAIL_LATENCY_IS_BOUNDED: Final = Rule(
    "requests are about as fast as with a dead node",
    "request",
    statement=f"after {NOTICED_S:g} s, the p99 latency is at most {P99_FACTOR_MAX}x that"
    " with a dead node",
)


@conclude_from_all_trials
def compare_with_dead_node(trials: Sequence[Trial]) -> Iterator[Finding]:
    """Compare the trial with a slow node to the trial with a dead node, for HTTP and for Redis."""
    if len(trials) <= 1:
        return
    for protocol, mode in (("HTTP", SLOPPY), ("Redis", REDIS)):
        sick, dead = trials
        asked = _requests(trials[0], mode)
        answered = percent_answered(asked)
        sick_ms, dead_ms = (latency_quantile_ms(_requests(trial, mode), 0.99) for trial in trials)
        share = {"answered_percent": answered}
        speed = {"p99_ms": sick_ms, "dead_p99_ms": dead_ms}
        rule = _for_protocol(AVAILABLE_WITH_SLOW_NODE, protocol)
        holds = answered is None or answered >= ANSWERED_PERCENT_MIN
        yield rule.judge(sick, len(asked), share, holds=holds)
        rule = _for_protocol(TAIL_LATENCY_IS_BOUNDED, protocol)
        if sick_ms is None:
            yield rule.judge(sick)
        elif dead_ms is None:
            yield rule.judge(sick, unknown="no request succeeded beside the dead node")
        else:
            yield rule.judge(sick, len(asked), speed, holds=sick_ms <= P99_FACTOR_MAX * dead_ms)
        yield Measurement("requests_answered_percent", answered, trial=sick.name, group=protocol)
        yield Measurement("p99_ms", sick_ms, trial=sick.name, group=protocol)
        yield Measurement("p99_ms", dead_ms, trial=dead.name, group=protocol)
        whole = [op for op in requests_in(sick, whole_fault_window(sick)) if op.mode == mode.name]
        overall = {
            "whole_fault_answered": count_answered(whole),
            "whole_fault_answered_percent": percent_answered(whole),
            "whole_fault_p99_ms": latency_quantile_ms(whole, 0.99),
        }
        yield Observation(
            "From the start of the fault, {whole_fault_answered} {protocol} requests"
            " succeeded, with a p99 of {whole_fault_p99_ms}. From {from_s} into the fault, the p99"
            " of successful requests was {p99_ms}, compared with {dead_p99_ms} for a dead node.",
            {"protocol": protocol, "from_s": NOTICED_S, **share, **speed, **overall},
        )


def _for_protocol(rule: Rule, protocol: str) -> Rule:
    return rule._replace(name=f"{protocol} {rule.name}", statement=f"{rule.statement} ({protocol})")


def _requests(trial: Trial, mode: ConsistencyMode) -> list[Operation]:
    from_s, until_s = certain_fault_span(trial.head.faults[0])
    window = Window(from_s + NOTICED_S, until_s - TAIL_S)
    return [op for op in window.select(trial) if op.mode == mode.name]


class SickNode(Experiment):
    """One node is degraded but still responds to heartbeats."""

    id = "E46"
    name = "sick-node"
    hypothesis = (
        "A degraded node is no worse than a dead node, because it stops coordinating requests."
    )
    faults = (
        f"For {FAULT_S:g} s, one node is either down or has its links delayed by {LATENCY_MS} ms"
        " in each direction. HTTP and Redis clients use the other nodes."
    )
    must_hold = (
        f"After the first {NOTICED_S:g} s, {ANSWERED_PERCENT_MIN:g}% of requests succeed, and"
        f" their p99 latency is at most {P99_FACTOR_MAX} times the p99 with a dead node."
    )
    expect = (compare_with_dead_node,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        node = Random(seed).choice(NODES)
        faults = {
            "sick": Fault.of("delay", node, delay_ms=LATENCY_MS),
            "dead": Fault.of("kill", node),
        }
        return tuple(
            TrialPlan(
                name=name,
                title=f"one {name} node",
                sides={"others": tuple(other for other in NODES if other != node)},
                load=LOAD,
                faults=[ScheduledFault(fault, lasts_s=FAULT_S)],
            )
            for name, fault in faults.items()
        )

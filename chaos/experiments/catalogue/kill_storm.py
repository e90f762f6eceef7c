"""E15: every node is killed in turn, then two at once, then all."""

from collections.abc import Iterator, Sequence
from random import Random
from statistics import median
from typing import Final

from msgspec.structs import replace

from chaos.checkers.findings import Finding, Measurement, make_measurements, make_observation
from chaos.checkers.outcomes import Breach, Rule
from chaos.checkers.predictions.availability import reachability_without_nodes
from chaos.checkers.recordings.modes import SLOPPY, STRICT
from chaos.checkers.recordings.recording import Operation, RecordedFault, Trial
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.spans import certain_fault_span, possible_fault_span
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import (
    check_all_sides_had_requests,
    measure_availability,
)
from chaos.experiments.measurements.moves import measure_requests_by_phase
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.report.times import count_answered, percent_answered
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

DEAD_S: Final = 0.8
TWO_DEAD_S: Final = 2.5
TURN_S: Final = 2.8
"""The time between two kills. If a node takes longer to restart, the next kill waits for it."""

RECOVERS_S_MAX: Final = 20.0
"""How long a restarted node may take until it serves; it is about a second on an idle machine."""

KILLED_NODES_RECOVER: Final = Rule(
    "every killed node resumes serving",
    "kill",
    statement=f"every killed node resumes serving within {RECOVERS_S_MAX:g} s",
)


@conclude_each_trial
def check_restarts(trial: Trial) -> Iterator[Finding]:
    """Check that each killed node served again in time, and measure availability meanwhile."""
    kills = trial.head.faults
    acked = len(acknowledged_writes(trial.operations))
    back_s = [_back_after_s(kill) for kill in kills]
    requests = [op for kill in kills[: len(NODES)] for op in _of_the_living(trial, kill)]
    late = [
        Breach(
            f"{kill.description} at {kill.began.from_s:.1f} s and took {after_s:.1f} s to resume"
            " serving"
        )
        for kill, after_s in zip(kills, back_s, strict=True)
        if after_s > RECOVERS_S_MAX
    ]
    numbers = {"slowest_start_s": max(back_s), "limit_s": RECOVERS_S_MAX}
    yield KILLED_NODES_RECOVER.judge(trial, len(kills), numbers, breaches=late)
    yield Measurement("acknowledged_writes", acked)
    yield from make_measurements(median_start_s=median(back_s), slowest_start_s=max(back_s))
    yield make_observation(
        "The trial included {kills:kill} under load and {acknowledged_writes:acknowledged write}."
        " The median restart took {median_start_s}, and the slowest {slowest_start_s}. With one"
        " node down, the other nodes served {answered} requests. The"
        " availability chart covers the period when two nodes were down.",
        kills=len(kills),
        answered=count_answered(requests),
        answered_percent=percent_answered(requests),
    )


@conclude_each_trial
def measure_with_two_dead(trial: Trial) -> Iterator[Finding]:
    """Compare availability with its prediction, for the time in which two nodes were dead.

    Only requests to the three running nodes count.
    """
    pair = trial.head.faults[len(NODES) : len(NODES) + 2]
    dead = {node for kill in pair for node in kill.targets}
    first = min(pair, key=lambda kill: certain_fault_span(kill).until_s)
    theirs = replace(
        trial,
        head=replace(trial.head, faults=(first,), sides={"all": NODES}),
        operations=tuple(op for op in trial.operations if op.node not in dead),
    )
    rows = measure_availability([theirs], reachability_without_nodes(dead))
    yield from (*rows, check_all_sides_had_requests(trial, rows))


def _back_after_s(kill: RecordedFault) -> float:
    """The seconds from a killed node's restart until it served; infinite if it never did."""
    return float("inf") if kill.ended is None else kill.ended.until_s - kill.ended.from_s


def _of_the_living(trial: Trial, kill: RecordedFault) -> list[Operation]:
    """The requests that were sent to running nodes while this one was dead."""
    dead = [(fault.targets, possible_fault_span(fault)) for fault in trial.head.faults]
    return [
        op
        for op in possible_fault_span(kill).select(trial)
        if not any(op.node in nodes and a <= op.intended_s < b for nodes, (a, b) in dead)
    ]


class KillStorm(Experiment):
    """Nodes are killed one at a time, two at once, and all at once."""

    id = "E15"
    name = "kill-storm"
    hypothesis = (
        "A write acknowledged with W=2 is on two disks, so it survives any SIGKILL. A killed node"
        " resumes serving within seconds."
    )
    faults = (
        "Each node in turn is killed with SIGKILL under load and restarted. Then two nodes are"
        " killed together, and finally all of them."
    )
    must_hold = (
        "No acknowledged write is lost, siblings are exact, every hint is accounted for, replicas"
        " converge, and every node restarts."
    )
    predicted = (
        "Requests to a killed node fail. While two nodes are down, the other nodes serve every"
        " sloppy request, and a strict request if two of the key's primaries are up."
    )
    expect = (measure_with_two_dead, check_restarts, measure_requests_by_phase)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        order = Random(seed).sample(NODES, len(NODES))
        singles = [
            ScheduledFault(Fault.of("kill", node), at_s=turn * TURN_S, lasts_s=DEAD_S)
            for turn, node in enumerate(order)
        ]
        two = Fault.of("kill", order[:2])
        at_s = len(order) * TURN_S
        pair = ScheduledFault(two, at_s=at_s, lasts_s=TWO_DEAD_S, after_detection=True)
        kill_all = ScheduledFault(
            Fault.of("kill", NODES), at_s=pair.until_s + 1.5 * TURN_S, lasts_s=0.0
        )
        plan = TrialPlan(
            name="storm",
            title="kills under load",
            load=(
                *load_per_mode((STRICT, SLOPPY), Registers, 60, keys=60),
                *load_per_mode((SLOPPY,), SetAdd, 10, keys=5),
            ),
            faults=(*singles, pair, kill_all),
            calm_s=1.5,
        )
        return (plan,)

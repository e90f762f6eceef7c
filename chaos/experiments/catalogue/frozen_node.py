"""E14: a node is paused for longer than it takes to suspect it, and then resumes."""

from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, Measurement, make_measurements, make_observation
from chaos.checkers.outcomes import Rule
from chaos.checkers.predictions.availability import (
    READ,
    WRITE,
    can_be_answered,
    reachability_without_nodes,
)
from chaos.checkers.recordings.modes import SLOPPY, STRICT, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, RecordedFault, RequestOutcome, Trial
from chaos.checkers.recordings.windows import Window
from chaos.checkers.support.blind_spots import interpret_wait, why_unknown
from chaos.checkers.support.objects import placements_by_key
from chaos.checkers.support.spans import certain_fault_span
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements import availability
from chaos.experiments.measurements.moves import measure_requests_by_phase
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.experiments.trial.sampling import INTERVAL_S
from chaos.faults.fault import Fault
from chaos.faults.schedule import schedule_after_detection
from chaos.report.times import count_answered, percent_answered
from chaos.report.words import percent
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

MODES: Final = (
    STRICT,
    SLOPPY,
    ConsistencyMode(r=3, w=3, sloppy=True),
)

FORGIVEN_S: Final = 1.0
"""A node that has been silent for only this long is not yet suspected."""

PATIENCE_S: Final = 1.3
"""A request sent this close to the end of the pause may still succeed."""

MARKED_UP_S_MAX: Final = 10.0

RESUMED_NODE_IS_UP: Final = Rule(
    "a resumed node is marked up again",
    "pause",
    statement=f"a resumed node is marked up again within {MARKED_UP_S_MAX:g} s",
)


@conclude_each_trial
def measure_before_suspicion(trial: Trial) -> Iterator[Finding]:
    """Measure the share of requests that the other nodes answered in the pause's first second.

    The paused node is not yet suspected then, so requests rely on hedging to avoid it.
    """
    [pause] = trial.head.faults
    first = Window(pause.began.until_s, pause.began.until_s + FORGIVEN_S)
    reads, writes = (_waiting(trial, pause, first, action) for action in availability.ACTIONS)
    yield from (reads, writes)
    yield make_observation(
        "In the first second of the pause, the other nodes served {answered:of the}.",
        answered={
            f"{action}s": count_answered(_requests_to_others(trial, pause, first, action))
            for action in availability.ACTIONS
        },
        answered_percent={"reads": reads.measured, "writes": writes.measured},
    )


@conclude_each_trial
def measure_late_writes(trial: Trial) -> Iterator[Finding]:
    """Count the writes that got no response during the pause, and those first seen after it."""
    [pause] = trial.head.faults
    paused = Window(pause.began.from_s, certain_fault_span(pause).until_s)
    unheard = [
        op for op in paused.select(trial) if op.is_write and op.outcome is RequestOutcome.INFO
    ]
    seen = {value.text for state in trial.final for value in state.values}
    seen |= {text for op in trial.operations for text in op.shown or ()}
    seen -= {t for op in trial.operations if op.returned_s < paused.until_s for t in op.shown or ()}
    late = sum(write.written in seen for write in unheard)
    yield from make_measurements(
        writes_without_an_answer=len(unheard), writes_seen_only_afterwards=late
    )
    yield make_observation(
        "{writes_without_an_answer:write} received no response while {node} was paused;"
        " {writes_seen_only_afterwards} of them first became visible after it resumed.",
        node=pause.targets[0],
    )


@conclude_each_trial
def check_seen_up_again(trial: Trial) -> Iterator[Finding]:
    """Check that all nodes see each other as up soon after the paused node resumes."""
    [pause] = trial.head.faults
    resumed_s = certain_fault_span(pause).until_s
    up_s = availability.all_nodes_up_since_s(trial, resumed_s)
    after_s = None if up_s is None else up_s - resumed_s
    numbers = {"all_up_after_s": after_s, "limit_s": MARKED_UP_S_MAX}
    holds = after_s is not None and after_s <= MARKED_UP_S_MAX
    seen_s = interpret_wait(trial, after_s if holds else None, resumed_s, MARKED_UP_S_MAX)
    unknown = why_unknown(seen_s) if pause.ended else "the node never resumed"
    yield RESUMED_NODE_IS_UP.judge(trial, 1, numbers, holds=holds, unknown=unknown)
    yield Measurement("until_all_saw_all_as_up_s", after_s)
    if after_s is not None:
        yield make_observation(
            "All nodes saw each other as up within {until_all_saw_all_as_up_s} after that, in"
            " samples taken every {interval_s}.",
            interval_s=INTERVAL_S,
        )


def _requests_to_others(
    trial: Trial, pause: RecordedFault, window: Window, action: str
) -> list[Operation]:
    return [
        op
        for op in window.select(trial)
        if op.node not in pause.targets and op.action in availability.ACTIONS[action]
    ]


def _waiting(trial: Trial, pause: RecordedFault, window: Window, action: str) -> Measurement:
    """The percentage of requests that nodes other than the paused one answered in `window`.

    The prediction is the percentage that did not need the paused node.
    """
    [frozen] = pause.targets
    modes = {mode.name: mode for mode in trial.head.modes}
    asked = _requests_to_others(trial, pause, window, action)
    possible = sum(_can_succeed(trial, frozen, op, modes[op.mode]) for op in asked)
    name = f"{action}s_answered_in_the_first_second_percent"
    predicted = percent(possible, len(asked))
    return Measurement(
        name, percent_answered(asked), predicted, tolerance=6.0, group="by other nodes"
    )


def _can_succeed(trial: Trial, frozen: str, request: Operation, mode: ConsistencyMode) -> bool:
    where = placements_by_key(trial)[request.bucket_and_key]
    action = WRITE if request.is_write else READ
    return can_be_answered(where, mode, action, request.node, reachability_without_nodes([frozen]))


class FrozenNode(Experiment):
    """A node is paused and then resumed."""

    id = "E14"
    name = "frozen-node"
    hypothesis = (
        "Requests route around a paused node even before it is suspected. When the node resumes, it"
        " rejects the client writes that were waiting, and writes in progress hide nothing."
    )
    faults = (
        "One node receives SIGSTOP, which leaves its connections open, and SIGCONT about seven"
        " seconds later."
    )
    must_hold = (
        "Late writes do not lose or hide any acknowledged write, siblings are exact, replicas"
        f" converge, and all nodes see each other as up within {MARKED_UP_S_MAX:g} s."
    )
    predicted = (
        "With hedging, the cluster behaves like a four-node cluster from the first second of the"
        " pause. The paused node does not respond."
    )
    expect = (
        partial(availability.check_predicted_availability, tail_s=PATIENCE_S),
        measure_before_suspicion,
        measure_late_writes,
        check_seen_up_again,
        measure_requests_by_phase,
    )

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        frozen = Random(seed).choice(NODES)
        sides = {"others": tuple(node for node in NODES if node != frozen), "frozen": (frozen,)}
        return (
            TrialPlan(
                name="stopped",
                title="a node is paused",
                sides=sides,
                load=(
                    *load_per_mode(MODES, Registers, 40, keys=60),
                    *load_per_mode(MODES[:1], SetAdd, 10, keys=5),
                ),
                after_s=3,
                faults=(schedule_after_detection(Fault.of("pause", frozen), 4.5),),
            ),
        )

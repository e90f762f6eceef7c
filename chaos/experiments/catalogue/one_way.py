"""E4: one node's outbound traffic is lost, while its inbound traffic arrives."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import Finding, Measurement, Observation, ReportTable
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY, STRICT, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.recordings.windows import fault_window, requests_in
from chaos.experiments.experiment import Experiment, conclude_from_all_trials
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.partitions import measure_detection_time
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import schedule_after_detection
from chaos.report.words import percent
from chaos.workloads.registers import Registers

MUTE = "n1"
OTHERS = "others"
SIDES = {"mute": (MUTE,), OTHERS: tuple(node for node in NODES if node != MUTE)}

MODES = (
    STRICT,
    SLOPPY,
    ConsistencyMode(r=1, w=3, sloppy=False),
)

ALL = "all-lost"
REPLIES = "replies-lost"
REQUESTS = "requests-lost"
LOST: Final = {
    ALL: ("", f"all messages from {MUTE} are dropped"),
    REPLIES: ("replies", f"replies from {MUTE} are dropped, but its requests arrive"),
    REQUESTS: ("requests", f"requests from {MUTE} are dropped, but its replies arrive"),
}

NO_WRITE_IS_STORED_TWICE: Final = Rule(
    "no write took effect twice",
    "stored value",
    is_safety=True,
    statement="no replica stores the same write twice",
)


class WriteOutcomes(NamedTuple):
    """The number of writes in total, that were rejected, and that had an unknown outcome.

    A write with an unknown outcome counts as `done` if a read returned it or a replica holds it. No
    such write can vanish unobserved, because a client must have read a write to replace it.
    """

    writes: int
    refused: int
    unknown: int
    done: int


def count_write_outcomes(trial: Trial, writes: Iterable[Operation]) -> WriteOutcomes:
    """Count the outcomes of these writes in a trial."""
    own = list(writes)
    seen = {value.text for state in trial.final for value in state.values}
    seen |= {text for operation in trial.operations for text in operation.shown or ()}
    unknown = [write for write in own if write.outcome is RequestOutcome.INFO]
    return WriteOutcomes(
        writes=len(own),
        refused=sum(write.outcome is RequestOutcome.FAIL for write in own),
        unknown=len(unknown),
        done=sum(write.written in seen for write in unknown),
    )


def _writes(trial: Trial, *, asked: Collection[str] = NODES) -> list[Operation]:
    """The writes that were sent during the fault."""
    return [
        op for op in requests_in(trial, fault_window(trial)) if op.is_write and op.node in asked
    ]


@conclude_from_all_trials
def measure_unknown_writes(trials: Sequence[Trial]) -> Iterator[Finding]:
    """Measure how many writes with an unknown outcome were stored.

    If only replies are lost, all of them are predicted to be stored.
    """
    fates = {trial.name: count_write_outcomes(trial, _writes(trial)) for trial in trials}
    for name, fate in fates.items():
        predicted, tolerance = (100.0, 2.0) if name == REPLIES else (None, None)
        unknown = percent(fate.unknown, fate.writes)
        done = percent(fate.done, fate.unknown)
        yield Measurement("writes_with_an_unknown_outcome_percent", unknown, trial=name)
        yield Measurement("unknown_writes_stored_anyway_percent", done, predicted, tolerance, name)
    yield Observation(
        "When only replies were lost, {unknown} of {writes:write} had an unknown outcome, and"
        " {done} of these were stored.",
        fates[REPLIES]._asdict(),
    )
    yield ReportTable(
        "Write outcomes",
        "Writes sent during the fault. Unknown: the write was not acknowledged in time. Done: a"
        " later read returned the write, or a replica holds it. A client that treats an unknown"
        " outcome as a failure and retries may write twice.",
        [
            {"trial": trial.name, "asked": side}
            | count_write_outcomes(trial, _writes(trial, asked=on))._asdict()
            for trial in trials
            for side, on in SIDES.items()
        ],
    )


def check_applied_once(trial: Trial) -> RuleOutcome:
    """Check that no write was applied twice, which would leave two siblings with the same value."""
    held = sum(len(state.values) for state in trial.final)
    writers = {op.written: (op.index,) for op in trial.operations}
    breaches = [
        Breach(f"{text} is stored twice on {state.node}", writers.get(text, ()), node=state.node)
        for state in trial.final
        for text, count in Counter(v.text for v in state.values if not v.deleted).items()
        if count > 1
    ]
    unknown = "" if trial.final else "no node reported its final state"
    return NO_WRITE_IS_STORED_TWICE.judge(trial, held, breaches=breaches, unknown=unknown)


class OneWay(Experiment):
    """One node can receive messages but cannot send them."""

    id = "E4"
    name = "one-way"
    hypothesis = (
        "A link that fails in one direction is as unusable as one that fails in both, and nodes"
        " detect this because heartbeats require a reply. A write whose acknowledgement is lost"
        " may have been stored, so the client is told that the outcome is unknown."
    )
    faults = (
        f"Messages from {MUTE} are dropped, while messages to it still arrive. The three trials"
        " drop all of its messages, only its replies, and only its requests."
    )
    must_hold = (
        "No write takes effect twice, no acknowledged write is lost, no rejected write is"
        " visible, siblings are exact, and replicas converge."
    )
    predicted = (
        "A node can reach a peer only if both its requests and the replies get through. If only"
        " replies are lost, every write with an unknown outcome was stored. If only requests are"
        f" lost, {MUTE} appears healthy to the other nodes, and another primary handles the writes"
        " that it cannot coordinate."
    )
    safety = (check_applied_once,)
    expect = (check_predicted_availability, measure_detection_time, measure_unknown_writes)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=name,
                title=text,
                sides=SIDES,
                load=load_per_mode(MODES, Registers, 50, keys=60, read_fraction=0.3),
                faults=(
                    schedule_after_detection(
                        Fault.of("cut", *SIDES.values(), one_way=True, only=only)
                    ),
                ),
            )
            for name, (only, text) in LOST.items()
        )

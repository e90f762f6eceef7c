"""E4: what one node sends is lost, and what is sent to it arrives."""

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from chaos.checkers.support.messages import Breach, counted, ruled
from chaos.experiments.experiment import Experiment
from chaos.experiments.measuring import as_the_ring_says
from chaos.experiments.partitions import soon_known
from chaos.model.faults import Cut, known
from chaos.model.findings import Figure, Findings, RuleOutcome, Table
from chaos.model.links import CutKind, one_way, replies_only, requests_only
from chaos.model.modes import Mode
from chaos.model.recording import Operation, Outcome, Trial
from chaos.model.windows import broken
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.registers import Registers

MUTE, OTHERS = "n1", "others"
SIDES = {"mute": (MUTE,), OTHERS: tuple(node for node in NODES if node != MUTE)}

MODES = (Mode(r=2, w=2, sloppy=False), Mode(r=2, w=2, sloppy=True), Mode(r=1, w=3, sloppy=False))

ALL, REPLIES, REQUESTS = "all-lost", "replies-lost", "requests-lost"
WAYS: Final = one_way([MUTE], NODES)
LOST: Final = {
    ALL: (WAYS, f"all that {MUTE} sends to others is lost"),
    REPLIES: (
        replies_only(WAYS),
        f"what {MUTE} replies to others is lost, what it asks them is not",
    ),
    REQUESTS: (
        requests_only(WAYS),
        f"what {MUTE} asks others is lost, what it replies to them is not",
    ),
}

ONCE: Final = "no write took effect twice"


class Fate(NamedTuple):
    """What became of some writes.

    Attributes:
        writes: how many there were.
        refused: of which it is certain that they took no effect.
        unknown: of which their clients know nothing.
        done: how many of the unknown took place: somebody was shown them, or they are there in the
            end. None of them can be gone unseen, for who replaces a write was shown it.
    """

    writes: int
    refused: int
    unknown: int
    done: int

    @property
    def done_percent(self) -> float | None:
        """Of the unknown; None if there are none."""
        return 100 * self.done / self.unknown if self.unknown else None


def fate(trial: Trial, writes: Iterable[Operation]) -> Fate:
    """What became of these writes of a trial."""
    own = list(writes)
    seen = {value.text for state in trial.final for value in state.values}
    seen |= {text for operation in trial.operations for text in operation.shown or ()}
    unknown = [write for write in own if write.outcome is Outcome.INFO]
    return Fate(
        writes=len(own),
        refused=sum(write.outcome is Outcome.FAIL for write in own),
        unknown=len(unknown),
        done=sum(write.written in seen for write in unknown),
    )


def _writes(trial: Trial, *, asked: Collection[str] = NODES) -> list[Operation]:
    """The writes that were sent while the ways were cut."""
    window = broken(trial)
    operations = window.of(trial) if window else ()
    return [op for op in operations if op.is_write and op.node in asked]


def unknown_are_done(trials: Sequence[Trial]) -> Findings:
    """Where only replies are lost, every write of which nobody heard took place."""
    fates = {trial.name: fate(trial, _writes(trial)) for trial in trials}
    silent = fates[REPLIES]
    return Findings(
        observed=f"Where only replies were lost, {silent.unknown} of"
        f" {counted(silent.writes, 'write')} were left unknown, and {silent.done} of these had been"
        " done.",
        figures=tuple(figure for name, of in fates.items() for figure in _figures(name, of)),
        tables=(_table(trials),),
    )


def _figures(name: str, of: Fate) -> tuple[Figure, ...]:
    return (
        Figure(
            label="writes of unknown outcome, of those sent while the ways were cut",
            measured=100 * of.unknown / of.writes if of.writes else None,
            unit="%",
            trial=name,
        ),
        Figure(
            label="of these, done all the same",
            measured=of.done_percent,
            predicted=100.0 if name == REPLIES else None,
            tolerance=2.0 if name == REPLIES else None,
            unit="%",
            trial=name,
        ),
    )


def _table(trials: Sequence[Trial]) -> Table:
    found = [
        (trial.name, side, fate(trial, _writes(trial, asked=nodes)))
        for trial in trials
        for side, nodes in SIDES.items()
    ]
    return Table(
        title="What became of the writes",
        said="Those sent while the ways were cut. Unknown are those whose acknowledgement did not"
        " come in time: done are those of them that somebody was shown later, or that are there in"
        " the end. A client that takes unknown for failed, and writes again, writes twice.",
        columns=("", "asked", "writes", "refused for certain", "unknown", "of these, done"),
        rows=tuple(
            (name, side, str(of.writes), str(of.refused), str(of.unknown), str(of.done))
            for name, side, of in found
        ),
    )


def done_once(trial: Trial) -> RuleOutcome:
    """A write that was taken twice would stand beside itself, as two siblings of one text."""
    doubled = [
        (state, text)
        for state in trial.final
        for text in sorted({value.text for value in state.values if not value.deleted})
        if sum(value.text == text for value in state.values) > 1
    ]
    writers = {op.written: op.index for op in trial.operations if op.written is not None}
    held = sum(len(state.values) for state in trial.final)
    return ruled(
        ONCE,
        trial,
        is_safety=True,
        kept=f"each of the {counted(held, 'value')} that replicas held in the end is there once",
        broken="values stand beside themselves",
        breaches=[
            Breach(f"{text} is twice in {state.bucket}/{state.key} on {state.node}", where)
            for state, text in doubled
            for where in [(writers[text],) if text in writers else ()]
        ],
        unknown=[] if trial.final else ["what the nodes held in the end was not dumped"],
    )


class OneWay(Experiment):
    """One node is heard by nobody, and hears all."""

    id = "E4"
    name = "one-way"
    title = "One node is heard by nobody, and hears all"
    hypothesis = (
        "A link that is dead in one direction is as good as no link, and the nodes find that out:"
        " they ask each other for answers, not for signs of life. Writes of which only the"
        " acknowledgement is lost were done, so their clients are told that nobody knows."
    )
    faults = (
        f"What {MUTE} sends is dropped and what is sent to it arrives, three times: all of it; only"
        " its replies to others; only its requests of them."
    )
    must_hold = (
        "No write takes effect twice, whatever became of its acknowledgement; nothing acknowledged"
        " is lost, what failed for certain is nowhere, siblings are exact, replicas converge."
    )
    predicted = (
        "A node reaches another only if its requests and the replies to them get through. Where"
        " only replies are lost every write of unknown outcome took place. Where only requests are"
        f" lost {MUTE} looks well to the others; what they leave to it and it cannot do, another"
        " primary of the key does."
    )
    safety = (done_once,)
    expect = (as_the_ring_says, soon_known, unknown_are_done)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=name,
                title=said,
                sides=SIDES,
                load=in_each(MODES, Registers, 50, keys=60, read_fraction=0.3),
                faults=(known(Cut(ways=ways, kind=CutKind.DROP, said=said)),),
            )
            for name, (ways, said) in LOST.items()
        )

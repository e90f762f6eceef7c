"""E14: a node stands still for longer than suspicion takes, and goes on as if nothing had been."""

from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

from chaos.checkers.support.messages import Breach, counted, ruled
from chaos.experiments.experiment import Experiment
from chaos.experiments.measuring import ACTIONS, as_the_ring_says, percent_ok, quantile_ms
from chaos.model.faults import Paused, known
from chaos.model.findings import Figure, Findings, RuleOutcome, Table
from chaos.model.modes import Mode
from chaos.model.recording import Fault, Operation, Outcome, Placement, Trial
from chaos.model.windows import Window
from chaos.predictions.availability import READ
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

MODES: Final = (
    Mode(r=2, w=2, sloppy=False),
    Mode(r=2, w=2, sloppy=True),
    Mode(r=3, w=3, sloppy=True),
)

FORGIVEN_S: Final = 1.0
"""A silence of this length is nobody's death to the store: so long it can only wait."""

PATIENCE_S: Final = 1.3
"""Who asked it so shortly before it went on still waited, and had an answer after all."""

TAKEN_IN_S_MAX: Final = 10.0

TAKEN_IN: Final = "who goes on is taken in again"


def in_the_first_second(trials: Sequence[Trial]) -> Findings:
    """Nobody may suspect it yet: answered is what two other primaries can do without it."""
    [trial] = trials
    [pause] = trial.head.faults
    first = Window(pause.began.until_s, pause.began.until_s + FORGIVEN_S)
    figures = [_waiting(trial, pause, first, action) for action in ACTIONS]
    shares = " and ".join(
        f"{figure.measured or 0:.0f} % of {action}s"
        for figure, action in zip(figures, ACTIONS, strict=True)
    )
    return Findings(
        observed=f"In the first second the other nodes answered {shares}.",
        figures=tuple(figures),
        tables=(_by_second(trial, pause),),
    )


def what_comes_late(trials: Sequence[Trial]) -> Findings:
    """Writes of which nobody heard while it stood still, and that turn up when it goes on."""
    [trial] = trials
    [pause] = trial.head.faults
    unheard, late = _unheard(trial, pause), [*_late(trial, pause)]
    return Findings(
        observed=f"{counted(len(unheard), 'write')} got no answer while {pause.targets[0]} stood"
        f" still; {len(late)} of them were first seen after it went on.",
        figures=(
            Figure(label="writes without an answer while it stood still", measured=len(unheard)),
            Figure(label="of these, seen only after it went on", measured=len(late)),
        ),
    )


def taken_in_again(trials: Sequence[Trial]) -> Findings:
    """All nodes take each other for up soon after it goes on."""
    [trial] = trials
    [pause] = trial.head.faults
    after_s = _taken_in_after_s(trial, pause)
    return Findings(
        rules=(_taken_in(trial, pause, after_s),),
        figures=(Figure(label="until all took each other for up", measured=after_s, unit="s"),),
    )


def _asked_of_others(trial: Trial, pause: Fault, window: Window) -> list[Operation]:
    return [operation for operation in window.of(trial) if operation.node not in pause.targets]


def _went_on_s(pause: Fault) -> float:
    return float("inf") if pause.ended is None else pause.ended.from_s


# ---- what waits


def _waiting(trial: Trial, pause: Fault, window: Window, action: str) -> Figure:
    """What the others answered before they could suspect anybody, and what they could."""
    primaries = {(where.bucket, where.key): where for where in trial.head.placements}
    modes = {mode.name: mode for mode in trial.head.modes}
    [frozen] = pause.targets
    asked = [
        operation
        for operation in _asked_of_others(trial, pause, window)
        if operation.action in ACTIONS[action]
    ]
    possible = [
        is_read_without(frozen, primaries[operation.place], modes[operation.mode])
        if action == READ
        else is_written_without(
            frozen, primaries[operation.place], modes[operation.mode], operation.node
        )
        for operation in asked
    ]
    return Figure(
        label=f"{action}s answered in the first second, by other nodes",
        measured=percent_ok(asked),
        predicted=100 * sum(possible) / len(possible) if possible else None,
        tolerance=6.0,
        unit="%",
        trial=trial.name,
    )


def is_read_without(frozen: str, where: Placement, mode: Mode) -> bool:
    """Whether a read is answered while one node is silent, and nobody knows."""
    return sum(primary != frozen for primary in where.primaries) >= mode.r


def is_written_without(frozen: str, where: Placement, mode: Mode, node: str) -> bool:
    """The same of a write: a primary coordinates it, and replaces who is silent, if it may."""
    coordinator = node if node in where.primaries else where.primaries[0]
    if coordinator == frozen:
        return False
    return mode.sloppy or sum(primary != frozen for primary in where.primaries) >= mode.w


def _by_second(trial: Trial, pause: Fault) -> Table:
    """What was answered, and how long it took, from a second before it stopped."""
    groups = [(mode.name, action) for mode in trial.head.modes for action in ACTIONS]
    last_s = trial.head.mark_s("quiet") or trial.head.duration_s
    rows = []
    for second in range(-1, int(last_s - pause.began.until_s)):
        from_s = pause.began.until_s + second
        asked = _asked_of_others(trial, pause, Window(from_s, from_s + 1))
        cells = [
            _cell([op for op in asked if op.mode == mode and op.action in ACTIONS[action]])
            for mode, action in groups
        ]
        is_still = second >= 0 and from_s < _went_on_s(pause)
        rows.append((f"{second} to {second + 1}", "stands still" if is_still else "goes", *cells))
    return Table(
        title="Second by second",
        said="What was asked of the other nodes: percent answered, and the 90th percentile of the"
        " time that took. First requests wait for the node; when it is suspected, stand-ins are"
        " asked at once. Seconds count from the moment it stopped.",
        columns=("second", "the node", *(f"{mode}, {action}s" for mode, action in groups)),
        rows=tuple(rows),
    )


def _cell(operations: Sequence[Operation]) -> str:
    answered, took_ms = percent_ok(operations), quantile_ms(operations, 0.9)
    if answered is None:
        return "none asked"
    return f"{answered:.0f} %" + ("" if took_ms is None else f", {took_ms:.0f} ms")


# ---- what comes late


def _unheard(trial: Trial, pause: Fault) -> list[Operation]:
    """Writes that were sent while it stood still, and of which nobody knows what became."""
    window = Window(pause.began.from_s, _went_on_s(pause))
    return [op for op in window.of(trial) if op.is_write and op.outcome is Outcome.INFO]


def _late(trial: Trial, pause: Fault) -> Iterator[Operation]:
    """Those of them that were seen, and by no reader before it went on."""
    early, ever = set[str](), set[str]()
    for operation in trial.operations:
        ever.update(operation.shown or ())
        if operation.returned_s < _went_on_s(pause):
            early.update(operation.shown or ())
    ever.update(value.text for state in trial.final for value in state.values)
    for write in _unheard(trial, pause):
        if write.written in ever and write.written not in early:
            yield write


# ---- who is taken in again


def _taken_in_after_s(trial: Trial, pause: Fault) -> float | None:
    """How long after it went on all nodes took all for up, for good; by the looks at them."""
    members = len(trial.head.nodes)
    after = [sample for sample in trial.samples if sample.at_s >= _went_on_s(pause)]
    since_s: float | None = None
    for sample in after:
        ups = [seen.get("up", 0) for seen in sample.nodes.values()]
        if len(ups) < members or min(ups) < members:
            since_s = None
        elif since_s is None:
            since_s = sample.at_s - _went_on_s(pause)
    return since_s


def _taken_in(trial: Trial, pause: Fault, after_s: float | None) -> RuleOutcome:
    [frozen] = pause.targets
    when = "never" if after_s is None else f"only {after_s:.1f} s later"
    return ruled(
        TAKEN_IN,
        trial,
        kept=f"all nodes took each other for up at most {after_s or 0:.1f} s after {frozen} went"
        f" on, of {TAKEN_IN_S_MAX:g} s it may take",
        broken="nodes were not taken in again in time",
        breaches=[Breach(f"after {frozen} went on, all took each other for up {when}")]
        if after_s is None or after_s > TAKEN_IN_S_MAX
        else [],
        unknown=[] if pause.ended is not None else [f"{frozen} never went on"],
    )


class FrozenNode(Experiment):
    """A node stands still, and goes on as if nothing had been."""

    id = "E14"
    name = "frozen-node"
    title = "A node stands still, and goes on as if nothing had been"
    hypothesis = (
        "A node that stands still looks like a slow one: until the others stop waiting for it,"
        " requests that need it fail, and no others. When it goes on it does what it was asked long"
        " ago; each such write is a sibling of what it did not know, and hides nothing."
    )
    faults = "SIGSTOP for one node, its connections open; SIGCONT about seven seconds later."
    must_hold = (
        "Nothing acknowledged is lost or hidden by what comes late, siblings are exact, replicas"
        f" converge, and all nodes take each other for up within {TAKEN_IN_S_MAX:g} s."
    )
    predicted = (
        "In the first second, when nobody may suspect it yet: answered is what another node can"
        " coordinate, and what two other primaries are enough for. Once it is known: what the ring"
        " says of four nodes. Who asks the node itself has no answer."
    )
    expect = (
        partial(as_the_ring_says, tail_s=PATIENCE_S),
        in_the_first_second,
        what_comes_late,
        taken_in_again,
    )

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        frozen = Random(seed).choice(NODES)
        sides = {"others": tuple(node for node in NODES if node != frozen), "frozen": (frozen,)}
        return (
            TrialPlan(
                name="stopped",
                title="a node stands still",
                sides=sides,
                load=(
                    *in_each(MODES, Registers, 40, keys=60),
                    *in_each(MODES[:1], SetAdd, 10, keys=5),
                ),
                after_s=3,
                faults=(known(Paused(node=frozen), 4.5),),
            ),
        )

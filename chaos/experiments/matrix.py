"""M: every mode under every fault, for the CAP map.

Unanswered requests and stale reads are counted on registers. Losses are counted on sets, because a
client that overwrites a register means to. The linearizable Redis database has strings and counters
in their place.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from chaos.checkers.coverage import HINT, SIBLINGS, UNMET
from chaos.checkers.staleness import read_checks, staleness, within
from chaos.experiments import additions
from chaos.experiments.experiment import Experiment
from chaos.experiments.half_split import HALVES, SIDES
from chaos.experiments.measuring import TAIL_S, as_the_ring_says, percent_ok
from chaos.model.commands import Verb
from chaos.model.faults import Cut, Killed, Paused, known
from chaos.model.findings import CapDot, Findings, RuleOutcome
from chaos.model.links import CutKind, Way, isolate, majorities_ring, preferred
from chaos.model.modes import Conflicts, Mode
from chaos.model.recording import Recording, Trial
from chaos.model.windows import noticed, quiet
from chaos.report.charts.cap_map import QUIET as NO_FAULT
from chaos.report.charts.cap_map import in_words
from chaos.report.words import percent
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.commands import NumberCommands
from chaos.workloads.redis_clients import LINEARIZABLE
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd
from chaos.workloads.workload import PRELOAD

MODES: Final = tuple(
    Mode(r=r, w=w, sloppy=sloppy, conflicts=conflicts)
    for r, w, sloppy in (
        (1, 1, True),
        (2, 2, True),
        (1, 1, False),
        (2, 2, False),
        (1, 3, False),
        (3, 1, False),
        (3, 3, False),
    )
    for conflicts in (Conflicts.SIBLINGS, Conflicts.LWW)
)

REGISTERS, SETS = "registers", "set-add"
STRINGS, COUNTERS = "strings", "increments"
_PLAIN, _ADDING = (Verb.GET, Verb.SET), (Verb.INCR,)

CALM: Final = "calm"
"""The trial without a fault."""

_DOWN: Final = "n3"
_OTHERS: Final = {"others": tuple(node for node in NODES if node != _DOWN)}


class Hardship(NamedTuple):
    """What a trial breaks; `title` is for the CAP map, and clients ask the nodes of their side."""

    title: str
    sides: Mapping[str, tuple[str, ...]]
    fault: Killed | Paused | frozenset[Way] | None = None


HARDSHIPS: Final[Mapping[str, Hardship]] = {
    CALM: Hardship(NO_FAULT, {"all": NODES}),
    "split": Hardship("split 2 | 3", SIDES, HALVES),
    "isolation": Hardship(
        "isolation 1 | 4", {"alone": NODES[:1], "rest": NODES[1:]}, isolate(NODES[0], NODES)
    ),
    "ring": Hardship("ring of majorities", {"all": NODES}, majorities_ring(NODES)),
    "kill": Hardship("one node killed", _OTHERS, Killed(nodes=(_DOWN,))),
    "pause": Hardship("one node stands still", _OTHERS, Paused(node=_DOWN)),
}

FAULTS: Final = tuple(name for name in HARDSHIPS if name != CALM)

LOAD: Final = (
    *in_each(MODES, Registers, 8, keys=60, name=REGISTERS),
    *in_each(MODES, SetAdd, 3, keys=6, name=SETS),
    *in_each([LINEARIZABLE], NumberCommands, 16, keys=60, name=STRINGS, database=0, verbs=_PLAIN),
    *in_each([LINEARIZABLE], NumberCommands, 3, keys=6, name=COUNTERS, database=1, verbs=_ADDING),
)


def costs(trial: Trial, fault: str) -> Iterator[CapDot]:
    """What each mode cost once the fault was detected; additions count in the whole trial.

    So that modes compare, a read that only lacks a concurrent sibling is not stale here.
    """
    known = noticed(trial) or quiet(trial)
    window = known._replace(until_s=known.until_s - TAIL_S)
    seen = within(read_checks(trial.operations, trial.head.modes, alike=True), *window)
    registers = [op for op in window.of(only(trial, REGISTERS, STRINGS)) if op.note != PRELOAD]
    for mode in trial.head.modes:
        if asked := [op for op in registers if op.mode == mode.name]:
            yield CapDot(
                mode=mode.name,
                fault=fault,
                unavailable=100 - (percent_ok(asked) or 0.0),
                stale=staleness(read for read in seen if read.mode == mode.name).percent,
                lost=_lost_percent(trial, mode) or 0.0,
                requests=len(asked),
            )


def _lost_percent(trial: Trial, mode: Mode) -> float | None:
    if mode.linearizable:  # an increment is kept if its sum is its own, and is reached in the end
        last = {
            op.place: sum(map(int, op.shown or ()))
            for op in trial.last_reads
            if op.mode == mode.name
        }
        sums = [(op.place, int(op.shown[0])) for op in only(trial, COUNTERS).operations if op.shown]
        kept = sum(number <= last.get(place, 0) for place, number in set(sums))
        return percent(len(sums) - kept, len(sums))
    sets = additions.sets_of(only(trial, SETS), mode)
    return percent(sum(len(one.lost) for one in sets), sum(len(one.acknowledged) for one in sets))


def only(trial: Trial, *workloads: str) -> Trial:
    """A trial without the operations of other workloads."""
    own = tuple(op for op in trial.operations if op.workload in workloads)
    return replace(trial, operations=own)


def nothing_lost(trial: Trial) -> RuleOutcome:
    """Sets with siblings lose no acknowledged addition."""
    return additions.nothing_lost(only(trial, SETS))


class Matrix(Experiment):
    """What every choice costs under every fault."""

    id = "M"
    name = "matrix"
    hypothesis = (
        "In a network split, every mode either leaves requests unanswered or allows stale reads and"
        " conflicting writes. R, W, strict or sloppy, and the handling of conflicts decide which,"
        " and how much."
    )
    faults = (
        "One trial without a fault, and one for each chosen of these: n1 n2 | n3 n4 n5; n1 | the"
        f" rest; each node reaches only its two neighbours; {_DOWN} killed; {_DOWN} paused. Clients"
        " ask the nodes of their side, and never a dead or paused one."
    )
    must_hold = (
        "Modes that keep siblings lose no acknowledged addition under any fault. Strict reads with"
        " R + W > N are never stale. The commands of the linearizable database have one order."
    )
    meets = (SIBLINGS, HINT, UNMET)
    predicted = (
        "From the ring, for the keys that were asked for: a request is answered if its coordinator"
        " reaches R or W of the key's primaries (strict), or as many nodes (sloppy)."
    )
    calm_trials = frozenset({CALM})
    safety = (nothing_lost,)

    def __init__(self, faults: Sequence[str] = FAULTS) -> None:
        """Choose among `FAULTS`; the calm trial always runs."""
        self._faults = tuple(fault for fault in FAULTS if fault in faults)

    @property
    def command(self) -> str:
        chosen = "" if self._faults == FAULTS else "".join(f" --fault {f}" for f in self._faults)
        return f"dynamo chaos matrix{chosen}"

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        kind = CutKind(preferred(cuts))  # all of them would be three matrices
        return tuple(_plan(name, HARDSHIPS[name], kind) for name in (CALM, *self._faults))

    def conclude(self, recording: Recording) -> Findings:
        trials = recording.trials
        dots = tuple(dot for one in trials for dot in costs(one, HARDSHIPS[one.name].title))
        answered = as_the_ring_says([only(trial, REGISTERS) for trial in trials])
        return replace(answered, observed=in_words(dots), cap=dots)


def _plan(name: str, hardship: Hardship, kind: CutKind) -> TrialPlan:
    broken = hardship.fault
    fault = (
        Cut(ways=broken, kind=kind, said=hardship.title)
        if isinstance(broken, frozenset)
        else broken
    )
    return TrialPlan(
        name=name,
        title=hardship.title,
        sides=hardship.sides,
        load=LOAD,
        calm_s=1.5 if fault else 11.5,
        faults=() if fault is None else (known(fault, 10),),
    )

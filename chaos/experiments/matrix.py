"""M: every mode under every fault, for the CAP map."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.coverage import HINT, SIBLINGS, UNMET
from chaos.experiments import costs
from chaos.experiments.costs import NO_FAULT, REGISTERS, SETS, nothing_lost
from chaos.experiments.experiment import Experiment
from chaos.experiments.half_split import HALVES, SIDES
from chaos.experiments.measuring import as_the_ring_says
from chaos.model.faults import Cut, Killed, Paused, known
from chaos.model.findings import Findings
from chaos.model.links import CutKind, Way, isolate, majorities_ring, preferred
from chaos.model.modes import Conflicts, Mode
from chaos.model.recording import Recording
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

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
)


class Matrix(Experiment):
    """What every choice costs under every fault."""

    id = "M"
    name = "matrix"
    title = "What every choice costs under every fault"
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
        " R + W > N are never stale."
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
        found = [
            cost
            for trial in recording.trials
            for cost in costs.costs(trial, HARDSHIPS[trial.name].title)
        ]
        registers = [costs.only(trial, REGISTERS) for trial in recording.trials]
        answered = as_the_ring_says(registers)
        return Findings(
            observed=costs.in_words(found),
            rules=answered.rules,
            availability=answered.availability,
            cap=tuple(cost.dot for cost in found),
            tables=costs.tables(found),
        )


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

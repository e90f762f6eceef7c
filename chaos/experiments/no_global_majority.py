"""E3: nobody sees all, and no two see the same: a ring of majorities, and a bridge."""

from collections.abc import Mapping, Sequence
from typing import Final

from chaos.checkers.coverage import HINT, SIBLINGS, UNMET
from chaos.checkers.support.messages import Breach, ruled
from chaos.experiments.experiment import Experiment
from chaos.experiments.half_split import MODES
from chaos.experiments.measuring import as_the_ring_says
from chaos.experiments.partitions import by_coordinator, changes_a_minute, soon_known
from chaos.model.faults import Cut, known
from chaos.model.findings import Figure, Findings, RuleOutcome
from chaos.model.links import CutKind, bridge, majorities_ring, preferred
from chaos.model.recording import Trial
from chaos.predictions.availability import WRITE
from chaos.trial.plan import NODES, TrialPlan, crew, in_each
from chaos.workloads.registers import Registers

RING, BRIDGE = "ring", "bridge"
MIDDLE = "n3"

SHAPES: Final = {
    RING: (majorities_ring(NODES), "each sees itself and two neighbours"),
    BRIDGE: (bridge(NODES[:2], MIDDLE, NODES[3:]), "n1 n2 | n4 n5, and n3 sees both"),
}
SIDES: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    RING: {RING: NODES},
    BRIDGE: {"A": NODES[:2], BRIDGE: (MIDDLE,), "B": NODES[3:]},
}
CLIENTS: Final = {
    RING: crew(SIDES[RING]),
    BRIDGE: (
        *crew({side: SIDES[BRIDGE][side] for side in "AB"}),
        *crew({BRIDGE: (MIDDLE,)}, each=2),
    ),
}

CHANGES_A_MINUTE_MAX: Final = 12.0
"""Per node. Opinions that flap change at every heartbeat or dial; now and then a busy machine makes
a node stand still, and one wrong suspicion is two changes."""

STEADY: Final = "opinions are steady while the cut is"


def steady(trials: Sequence[Trial]) -> Findings:
    """Who sees others than its neighbour sees does not come to doubt what it sees."""
    found = [(trial, changes_a_minute(trial)) for trial in trials]
    return Findings(
        rules=tuple(_is_steady(trial, changes) for trial, changes in found),
        figures=tuple(
            Figure(
                label="changes of opinion, per node and minute, while the cut was known",
                measured=changes,
                predicted=0.0,
                trial=trial.name,
            )
            for trial, changes in found
        ),
    )


def _is_steady(trial: Trial, changes: float | None) -> RuleOutcome:
    said = f"a node changed its opinion of another {changes or 0:.1f} times a minute"
    return ruled(
        STEADY,
        trial,
        kept=f"{said}, on average, while the cut was known",
        broken=f"cut with more than {CHANGES_A_MINUTE_MAX:g} changes",
        breaches=[Breach(said)] if (changes or 0.0) > CHANGES_A_MINUTE_MAX else [],
        unknown=["the nodes were not seen to know of the cut"] if changes is None else [],
    )


def by_who_was_asked(trials: Sequence[Trial]) -> Findings:
    """The writes that each node could answer."""
    return Findings(tables=tuple(by_coordinator(trial, WRITE) for trial in trials))


class NoGlobalMajority(Experiment):
    """Every node sees another part of the cluster."""

    id = "E3"
    name = "no-global-majority"
    title = "Every node sees another part of the cluster"
    hypothesis = (
        "Nothing here needs a majority of the cluster, or nodes that agree on who is up: each"
        " request needs primaries of its own key, as seen by the one node that coordinates it."
    )
    faults = (
        "Twice: each node sees only its two neighbours in a ring, so that all see a majority and no"
        f" two the same; and two sides that do not hear each other, with {MIDDLE} hearing both."
    )
    must_hold = (
        "Opinions are steady; nothing acknowledged is lost, siblings are exact, strict quorums that"
        " overlap are never stale, replicas converge without a read."
    )
    meets = (SIBLINGS, HINT, UNMET)
    predicted = (
        "Sloppy quorums are answered wherever a node reaches as many as they need. Strict ones as"
        " the ring has it, for each node by itself: a read needs R primaries that the asked node"
        " reaches, a write needs one primary that it reaches and that itself reaches W of them."
    )

    expect = (as_the_ring_says, soon_known, steady, by_who_was_asked)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=shape,
                title=f"{shape}: {said}",
                sides=SIDES[shape],
                clients=CLIENTS[shape],
                load=in_each(MODES, Registers, 45, keys=40),
                faults=(known(Cut(ways=ways, kind=CutKind(preferred(cuts)), said=said), 8),),
            )
            for shape, (ways, said) in SHAPES.items()
        )

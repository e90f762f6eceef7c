"""E2: one node hears nobody, and nobody hears it."""

from collections.abc import Sequence

from chaos.checkers.coverage import HINT, UNMET
from chaos.experiments.experiment import Experiment
from chaos.experiments.half_split import MODES
from chaos.experiments.measuring import as_the_ring_says
from chaos.experiments.partitions import soon_known, stale_by_side
from chaos.model.faults import Cut, known
from chaos.model.links import PAST, CutKind, isolate
from chaos.trial.plan import NODES, TrialPlan, crew, in_each
from chaos.workloads.registers import Registers

ALONE = "n1"
SIDES = {"alone": (ALONE,), "others": tuple(node for node in NODES if node != ALONE)}

CLIENTS = (*crew({"alone": SIDES["alone"]}, each=2), *crew({"others": SIDES["others"]}))
"""A third of them with the node that is alone, or little could be said of it."""


class IsolateOne(Experiment):
    """One node hears nobody."""

    id = "E2"
    name = "isolate-one"
    title = "One node hears nobody"
    hypothesis = (
        "A cluster of five goes on as if nothing had happened when one node is cut off: every key"
        " still has two primaries among the others. Who is alone can only serve requests for a"
        " single replica, and shows what it knew before."
    )
    faults = f"All links between {ALONE} and the others are cut."
    must_hold = (
        "Nothing acknowledged is lost, siblings are exact, strict quorums that overlap are never"
        " stale, replicas converge without a read."
    )
    meets = (HINT, UNMET)
    predicted = (
        "Among the others everything is answered but W=3, which needs all primaries of the key."
        " Alone, no two replicas can be had: strict or sloppy, R=W=2 is answered to nobody; one"
        " replica is always there if stand-ins count, and for the node's own keys if they do not."
    )

    expect = (as_the_ring_says, soon_known, stale_by_side)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=cut,
                title=f"links {PAST[CutKind(cut)]}",
                sides=SIDES,
                clients=CLIENTS,
                load=in_each(MODES, Registers, 45, keys=40),
                faults=(
                    known(
                        Cut(
                            ways=isolate(ALONE, NODES),
                            kind=CutKind(cut),
                            said=f"{ALONE} | {' '.join(SIDES['others'])}",
                        ),
                        7,
                    ),
                ),
            )
            for cut in cuts
        )

"""E1: half of the cluster does not hear the other half."""

from collections.abc import Sequence

from chaos.checkers.coverage import HINT, SIBLINGS, UNMET
from chaos.experiments.experiment import Experiment
from chaos.experiments.measuring import as_the_ring_says
from chaos.experiments.partitions import stale_by_side
from chaos.model.faults import Cut, known
from chaos.model.links import PAST, CutKind, split
from chaos.model.modes import Mode
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.registers import Registers

SIDES = {"A": NODES[:2], "B": NODES[2:]}
HALVES = split(list(SIDES.values()))

MODES = (
    Mode(r=2, w=2, sloppy=False),
    Mode(r=2, w=2, sloppy=True),
    Mode(r=1, w=1, sloppy=False),
    Mode(r=1, w=1, sloppy=True),
    Mode(r=1, w=3, sloppy=False),
)


class HalfSplit(Experiment):
    """Two of five nodes do not hear the other three."""

    id = "E1"
    name = "half-split"
    title = "Two of five nodes do not hear the other three"
    hypothesis = (
        "Availability under a partition is chosen with each request. A strict quorum is answered"
        " only where enough primaries of the key are on the client's side; a sloppy one is answered"
        " wherever there are enough nodes. Where stand-ins count, or R + W is not above N, reads"
        " may be stale."
    )
    faults = "All links between n1 n2 and n3 n4 n5 are cut."
    must_hold = (
        "Nothing acknowledged is lost, siblings are exact, nothing comes back, replicas converge"
        " without a read."
    )
    meets = (SIBLINGS, HINT, UNMET)
    predicted = (
        "A request is answered if at least R or W of its key's primaries (strict), or of all nodes"
        " (sloppy), are on the client's side. Where each key is stored is known, so the prediction"
        " is exact."
    )
    expect = (as_the_ring_says, stale_by_side)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=cut,
                title=f"links {PAST[CutKind(cut)]}",
                sides=SIDES,
                load=in_each(MODES, Registers, 25, keys=40),
                faults=(known(Cut(ways=HALVES, kind=CutKind(cut), said="n1 n2 | n3 n4 n5")),),
            )
            for cut in cuts
        )

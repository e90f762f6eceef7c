"""E29: two nodes join a cluster whose network is split."""

from collections.abc import Sequence

from chaos.checkers.coverage import HINT, UNMET
from chaos.experiments.experiment import Experiment
from chaos.experiments.moves import what_clients_saw
from chaos.model.faults import Cut, known
from chaos.model.links import PAST, CutKind, split
from chaos.model.modes import Mode
from chaos.trial.plan import NODES, Change, TrialPlan, in_each
from chaos.workloads.registers import Registers

NEW = ("n6", "n7")
SIDES = {"A": NODES[:2], "B": NODES[2:] + NEW}
HALVES = split(list(SIDES.values()))

MODES = (Mode(r=2, w=2, sloppy=False), Mode(r=2, w=2, sloppy=True))


class GrowthInSplit(Experiment):
    """Two nodes join while two of five members are cut off."""

    id = "E29"
    name = "growth-in-split"
    title = "Two nodes join while two of five members are cut off"
    hypothesis = (
        "The majority can begin to grow the cluster while the minority keeps the old assignment of"
        " partitions to nodes. A request for a moving partition needs a quorum of its old and of"
        " its new replicas, so no strict read with R + W > N is stale on either side."
    )
    faults = (
        "A network split cuts off n1 and n2. An operator on the other side lets n6 and n7 join."
        " Then the split is healed."
    )
    must_hold = (
        "No strict read is stale, no acknowledged write is lost, siblings are exact, and after the"
        " split the move ends by itself."
    )
    meets = (HINT, UNMET)
    predicted = (
        "New nodes take over some partitions (ranges of keys) and copy their keys: the move. It"
        " cannot end during the split, because n1 and n2 hold some of them. Until then, strict"
        " requests fail where too few replicas are on the client's side, and sloppy reads may be"
        " stale."
    )
    expect = (what_clients_saw,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=cut,
                title=f"links {PAST[CutKind(cut)]}",
                nodes=NODES + NEW,
                sides=SIDES,
                load=in_each(MODES, Registers, 50, keys=100),
                faults=(known(Cut(ways=HALVES, kind=CutKind(cut), said="n1 n2 | n3 to n7")),),
                change=Change(through="n3", join=NEW),
            )
            for cut in cuts
        )

"""E29, E30 and E36: the members change while something is broken."""

from collections.abc import Sequence
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.rules.coverage import HINT, UNMET
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import all_answered, what_clients_saw
from chaos.experiments.trial.plan import NODES, MembershipChange, TrialPlan, in_each
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind
from chaos.faults.schedule import ScheduledFault, after_detection
from chaos.workloads.registers import Registers
from chaos.workloads.write_once import Once

NEW = ("n6", "n7")
SIDES = {"A": NODES[:2], "B": NODES[2:] + NEW}

MODES = (ConsistencyMode(r=2, w=2, sloppy=False), ConsistencyMode(r=2, w=2, sloppy=True))
FEW_REPLICAS = (
    ConsistencyMode(r=1, w=1, sloppy=False, n=1),
    ConsistencyMode(r=1, w=2, sloppy=False, n=2),
)


class GrowthInSplit(Experiment):
    """Two nodes join while two of five members are cut off."""

    id = "E29"
    name = "growth-in-split"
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
                faults=(after_detection(Fault.of("split", *SIDES.values(), how=cut)),),
                change=MembershipChange(through="n3", join=NEW),
            )
            for cut in cuts
        )


class ReplacedNode(Experiment):
    """A dead machine is replaced under load."""

    id = "E30"
    name = "replaced-node"
    hypothesis = (
        "A new node takes over the partitions of a dead one, and copies their keys from the"
        " remaining replicas. Meanwhile its empty disk hides no value from a reader."
    )
    faults = (
        "A machine is lost for good, with its disk. When all have noticed that, an operator"
        " replaces it by n6."
    )
    must_hold = (
        "No strict read is stale, nothing acknowledged is lost, siblings are exact, and in the end"
        " each key is on three nodes again."
    )
    meets = (HINT,)
    predicted = "Two replicas of each key are left, so no request fails during the replacement."
    expect = (what_clients_saw, all_answered)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        dead = Random(seed).choice(NODES)
        others = tuple(node for node in (*NODES, "n6") if node != dead)
        plan = TrialPlan(
            name="replaced",
            title=f"n6 replaces {dead}",
            nodes=(*NODES, "n6"),
            sides={"others": others},
            load=in_each(MODES, Registers, 80, keys=200),
            faults=(
                ScheduledFault(
                    Fault.of("wipe", dead), 0.0, after_detection=True, is_permanent=True
                ),
            ),
            change=MembershipChange(through=others[0], replace={dead: "n6"}),
        )
        return (plan,)


class StalledMove(Experiment):
    """One node leaves and one joins, and the newcomer fails in the move."""

    id = "E36"
    name = "stalled-move"
    hypothesis = "A move waits for a node that fails, and ends when that node is back."
    faults = "n4 leaves and n5 joins. n5 is paused at once, and later killed and restarted."
    must_hold = "No key is on fewer nodes than before, also with N=1 and N=2. The move ends."
    predicted = "Strict requests that need n5 fail while it is away."
    expect = (what_clients_saw,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        plan = TrialPlan(
            name="stalled",
            title="n4 leaves, n5 joins",
            sides={"staying": NODES[:3]},
            load=(
                *in_each(FEW_REPLICAS, Once, 10, keys=40, preloaded=40),
                *in_each(MODES[:1], Registers, 30, keys=30),
            ),
            faults=(
                ScheduledFault(Fault.of("pause", "n5"), lasts_s=3),
                ScheduledFault(Fault.of("kill", "n5"), at_s=3, lasts_s=0),
            ),
            change=MembershipChange(through="n1", join=("n5",), leave=("n4",), is_first=True),
            calm_s=1,
        )
        return (plan,)

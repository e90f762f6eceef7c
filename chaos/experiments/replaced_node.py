"""E30: a dead machine is replaced by a new one, under load."""

from collections.abc import Sequence
from random import Random

from chaos.checkers.coverage import HINT
from chaos.experiments.experiment import Experiment
from chaos.experiments.moves import all_answered, what_clients_saw
from chaos.model.faults import Lost, known
from chaos.model.modes import Mode
from chaos.trial.plan import NODES, Change, TrialPlan, in_each
from chaos.workloads.registers import Registers

NEW = "n6"

MODES = (Mode(r=2, w=2, sloppy=False), Mode(r=2, w=2, sloppy=True))


class ReplacedNode(Experiment):
    """A dead machine is replaced under load."""

    id = "E30"
    name = "replaced-node"
    title = "A dead machine is replaced under load"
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
        others = tuple(node for node in (*NODES, NEW) if node != dead)
        plan = TrialPlan(
            name="replaced",
            title=f"{NEW} replaces {dead}",
            nodes=(*NODES, NEW),
            sides={"others": others},
            load=in_each(MODES, Registers, 80, keys=200),
            faults=(known(Lost(node=dead), lasts_s=0.0),),
            change=Change(through=others[0], replace={dead: NEW}),
        )
        return (plan,)

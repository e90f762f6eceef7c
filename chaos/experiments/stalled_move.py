"""E36: one node leaves and one joins, and the newcomer fails in the move."""

from collections.abc import Sequence

from chaos.experiments.experiment import Experiment
from chaos.experiments.moves import what_clients_saw
from chaos.model.faults import Killed, Paused, Scheduled
from chaos.model.modes import Mode
from chaos.trial.plan import NODES, Change, TrialPlan, in_each
from chaos.workloads.once import Once
from chaos.workloads.registers import Registers

FEW_REPLICAS = (Mode(r=1, w=1, sloppy=False, n=1), Mode(r=1, w=2, sloppy=False, n=2))


class StalledMove(Experiment):
    """A newcomer fails in a move."""

    id = "E36"
    name = "stalled-move"
    title = "One node leaves and one joins, and the newcomer fails in the move"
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
                *in_each([Mode(r=2, w=2, sloppy=False)], Registers, 30, keys=30),
            ),
            faults=(
                Scheduled(fault=Paused(node="n5"), lasts_s=3),
                Scheduled(fault=Killed(nodes=("n5",)), at_s=3, lasts_s=0),
            ),
            change=Change(through="n1", join=("n5",), leave=("n4",), is_first=True),
            calm_s=1,
        )
        return (plan,)

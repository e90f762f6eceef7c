"""E30: a dead machine is replaced under load."""

from collections.abc import Sequence
from random import Random

from chaos.checkers.recordings.modes import SLOPPY, STRICT
from chaos.checkers.rules.coverage import HINT
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import check_all_answered, check_rebalancing_ended
from chaos.experiments.trial.plan import NODES, MembershipChange, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.registers import Registers

MODES = (STRICT, SLOPPY)


class ReplacedNode(Experiment):
    """A dead machine is replaced under load."""

    id = "E30"
    name = "replaced-node"
    hypothesis = (
        "A new node takes over a dead node's ring partitions and copies their keys from the"
        " remaining replicas. During the transfer, its empty disk does not hide any values from"
        " readers."
    )
    faults = (
        "A machine is permanently lost with its disk. Once all nodes have detected the failure,"
        " an operator replaces it with n6."
    )
    must_hold = (
        "No strict read is stale, no acknowledged write is lost, siblings are exact, and every"
        " key ends up on three nodes again."
    )
    meets = (HINT,)
    predicted = "Two replicas of each key remain, so no request fails during the replacement."
    expect = (check_rebalancing_ended, check_all_answered)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        dead = Random(seed).choice(NODES)
        others = tuple(node for node in (*NODES, "n6") if node != dead)
        plan = TrialPlan(
            name="replaced",
            title=f"n6 replaces {dead}",
            nodes=(*NODES, "n6"),
            sides={"others": others},
            load=load_per_mode(MODES, Registers, 80, keys=200),
            faults=(
                ScheduledFault(
                    Fault.of("wipe", dead), 0.0, after_detection=True, is_permanent=True
                ),
            ),
            change=MembershipChange(through=others[0], replace={dead: "n6"}),
        )
        return (plan,)

"""E13: a node loses its disk while clients write through it, and goes on under its old name."""

from collections.abc import Sequence
from random import Random
from typing import Final

from chaos.checkers.missed import acknowledged
from chaos.experiments.experiment import Experiment, each_trial
from chaos.model.faults import Killed, Scheduled
from chaos.model.findings import Figure, Findings
from chaos.model.modes import Mode
from chaos.model.recording import Trial
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.blind import Blind
from chaos.workloads.registers import Registers

STRICT: Final = Mode(r=2, w=2, sloppy=False)
SLOPPY: Final = Mode(r=2, w=2, sloppy=True)


@each_trial
def written_afterwards(trial: Trial) -> Findings:
    """How many writes went through the node after it had lost its disk."""
    [node], back_s = trial.head.faults[0].targets, trial.head.mark_s("healed") or 0.0
    later = sum(op.node == node and op.invoked_s > back_s for op in acknowledged(trial.operations))
    return Findings(
        observed=f"{later} writes were acknowledged through {node} after it lost its disk.",
        figures=(Figure("writes through the node after it lost its disk", later),),
    )


class LostMemory(Experiment):
    """A node forgets everything, and clients go on writing through it.

    Riak lost writes in this way (issue 679 of riak_kv): a node that had forgotten its counters gave
    new writes the numbers of old ones, and other replicas took them for what they had seen.
    """

    id = "E13"
    name = "lost-memory"
    title = "A node forgets everything, and clients go on writing through it"
    hypothesis = (
        "A node that lost its disk does not know which version numbers it has used. Other replicas"
        " must not mistake its new writes for old ones."
    )
    faults = "A node is killed, its disk is emptied, and it starts again. Clients never stop."
    must_hold = (
        "No write that W=2 nodes acknowledged is lost, before the wipe or after it. Siblings are"
        " exact, and replicas converge."
    )
    predicted = "No figure is predicted; the rules decide."
    expect = (written_afterwards,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        wipe = Killed(nodes=(Random(seed).choice(NODES),), wiped=True)
        return (
            TrialPlan(
                name="wiped",
                title="the disk of a node is emptied",
                load=(
                    *in_each((STRICT, SLOPPY), Registers, 60, keys=30, read_fraction=0.3),
                    *in_each((SLOPPY,), Blind, 40, keys=20),
                ),
                faults=[Scheduled(fault=wipe, lasts_s=0.5)],
                calm_s=4,
                after_s=5,
                node={"anti_entropy_interval_s": 3.0},
            ),
        )

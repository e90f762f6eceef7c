"""E13: a node loses its disk while clients write through it, and goes on under its old name."""

from collections.abc import Sequence
from random import Random
from typing import Final

from chaos.experiments.experiment import Experiment
from chaos.model.faults import Killed, Scheduled
from chaos.model.findings import Figure, Findings
from chaos.model.modes import Mode
from chaos.model.recording import Outcome, Trial
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.blind import Blind
from chaos.workloads.registers import Registers

STRICT: Final = Mode(r=2, w=2, sloppy=False)
SLOPPY: Final = Mode(r=2, w=2, sloppy=True)


def written_afterwards(trials: Sequence[Trial]) -> Findings:
    """How much was written through the node when it had forgotten everything."""
    [trial] = trials
    [node] = trial.head.faults[0].targets
    back_s = trial.head.mark_s("healed") or 0.0
    later = [
        op
        for op in trial.operations
        if op.is_write and op.outcome is Outcome.OK and op.node == node and op.invoked_s > back_s
    ]
    return Findings(
        observed=f"{len(later)} writes were acknowledged through {node} after its loss.",
        figures=(Figure(label="writes through the node after its loss", measured=len(later)),),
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
        "A node that lost its disk does not know which versions it once made. What it writes now"
        " must not be mistaken for something old, whatever name and address it has."
    )
    faults = "A node is killed, its disk is emptied, and it starts again. Clients never stop."
    must_hold = (
        "Of what W=2 nodes acknowledged nothing is lost, before the loss or after it; siblings are"
        " exact, replicas converge."
    )
    predicted = "No figures: it is a matter of right or wrong."
    expect = (written_afterwards,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="wiped",
                title="the disk of a node is emptied",
                load=(
                    *in_each((STRICT, SLOPPY), Registers, 60, keys=30, read_fraction=0.3),
                    *in_each((SLOPPY,), Blind, 40, keys=20),
                ),
                faults=[
                    Scheduled(
                        fault=Killed(nodes=(Random(seed).choice(NODES),), wiped=True), lasts_s=0.5
                    )
                ],
                calm_s=4,
                after_s=5,
                node={"anti_entropy_interval_s": 3.0},
            ),
        )

"""E13: a node loses its disk, and continues to coordinate writes."""

from collections.abc import Sequence
from random import Random

from chaos.checkers.recordings.modes import SLOPPY, STRICT
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import measure_requests_by_phase
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.blind import BlindWrites
from chaos.workloads.registers import Registers


class LostMemory(Experiment):
    """A node forgets everything, and clients go on writing through it.

    Riak lost writes in this way (issue 679 of riak_kv): a node that had forgotten its counters gave
    new writes the numbers of old ones, and other replicas took them for what they had seen.
    """

    id = "E13"
    name = "lost-memory"
    hypothesis = (
        "A node that lost its disk does not know which version numbers it has used. Other replicas"
        " must not mistake its new writes for old ones."
    )
    faults = (
        "A node is killed, its disk is emptied, and it starts again. Its links are slow, so that it"
        " takes writes for a while before it has its data back. Clients never stop."
    )
    must_hold = (
        "No write that W=2 nodes acknowledged is lost, before the wipe or after it. Siblings are"
        " exact, and replicas converge."
    )
    expect = (measure_requests_by_phase,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        node = Random(seed).choice(NODES)
        wipe = Fault.of("wipe", node)
        slow = Fault.of("delay", node, one_way=True, only="requests", delay_ms=150)
        return (
            TrialPlan(
                name="wiped",
                title="the disk of a node is emptied",
                load=(
                    *load_per_mode((STRICT, SLOPPY), Registers, 60, keys=30, read_fraction=0.3),
                    # Use enough keys that most get no hint, which would restore the version
                    # counters.
                    *load_per_mode((SLOPPY,), BlindWrites, 80, keys=300),
                ),
                faults=[ScheduledFault(wipe, lasts_s=0.5), ScheduledFault(slow, lasts_s=9)],
                calm_s=6,
                after_s=2,
                node={"anti_entropy_interval_s": 3.0},
            ),
        )

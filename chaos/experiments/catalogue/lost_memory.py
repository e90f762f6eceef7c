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
    """A node is wiped while clients keep writing through it.

    Riak lost writes in this way (issue 679 of riak_kv): a node that had forgotten its counters
    reused version numbers, so other replicas discarded its new writes as already seen.
    """

    id = "E13"
    name = "lost-memory"
    hypothesis = (
        "A node that has lost its disk has no record of the version numbers it used. Other"
        " replicas must not mistake its new writes for old ones."
    )
    faults = (
        "A node is killed, wiped and restarted. Its links are slowed so that it accepts writes"
        " for some time before it has recovered its data. The load runs throughout."
    )
    must_hold = (
        "No write acknowledged with W=2 is lost, before or after the wipe. Siblings are exact,"
        " and replicas converge."
    )
    expect = (measure_requests_by_phase,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        node = Random(seed).choice(NODES)
        wipe = Fault.of("wipe", node)
        slow = Fault.of("delay", node, one_way=True, only="requests", delay_ms=150)
        return (
            TrialPlan(
                name="wiped",
                title="a node's disk is wiped",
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

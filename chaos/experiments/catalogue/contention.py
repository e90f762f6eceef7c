"""E42: clients compete for few keys while nodes pause, and disagree about who is down."""

from collections.abc import Sequence

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.rules.coverage import UNMET
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import by_phase
from chaos.experiments.trial.plan import NODES, TrialPlan, in_each
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind
from chaos.faults.schedule import ScheduledFault, stutter
from chaos.workloads.counters import Tallies
from chaos.workloads.deletes import Deletes
from chaos.workloads.redis_clients import REDIS, RedisClients
from chaos.workloads.write_once import Once

PAUSED = ("n1", "n2", "n1")
"""n1 is the first primary of the lease, and n2 of the counters."""

LOAD = (
    *in_each([REDIS], RedisClients, 60, name="leases", keys=1),
    *in_each([REDIS], RedisClients, 40, name="counters", keys=2),
    *in_each(
        [ConsistencyMode(r=2, w=3, sloppy=False, conflicts=Conflicts.SET)], Tallies, 15, keys=3
    ),
    *in_each(
        [ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.COUNTER)], Tallies, 20, keys=2
    ),
    *in_each([ConsistencyMode(r=1, w=3, sloppy=False)], Once, 10, keys=240, burst=2),
    *in_each([ConsistencyMode(r=1, w=1, sloppy=True, token=True)], Deletes, 20, keys=3),
)


class Contention(Experiment):
    """Clients compete for few keys while nodes pause, and disagree about who is down."""

    id = "E42"
    name = "contention"
    title = "Clients compete for few keys while nodes pause, and disagree about who is down"
    hypothesis = "A request that meets a fault halfway claims no more and no less than it did."
    faults = "n1 and n2 are paused in turn, for 0.7 s each. Then both reach only n3."
    must_hold = (
        "A lease has one holder until it ends. An INCR counts all that was acknowledged before it."
        " A refused request has no effect, and a read with a token is not behind."
    )
    meets = (UNMET,)
    predicted = "No figure is predicted; the rules decide."
    expect = (by_phase,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=cut,
                title=f"links {PAST[CutKind(cut)]}",
                nodes=NODES[:3],
                node={"read_repair": False},  # it would hide an update that ignores its read
                load=LOAD,
                faults=(*stutter(PAUSED), ScheduledFault(dispute, at_s=4, lasts_s=8)),
                calm_s=1,
            )
            for cut in cuts
            for dispute in [Fault.of("cut", "n1", "n2", how=cut)]
        )

"""E33: Redis clients keep sessions, counters and locks on both sides of a split."""

from collections.abc import Sequence

from chaos.experiments.catalogue.half_split import halves
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import as_the_ring_says
from chaos.experiments.trial.plan import TrialPlan, in_each
from chaos.workloads.redis_clients import REDIS, RedisClients

STRICT = [REDIS]
LOAD = (
    *in_each(STRICT, RedisClients, 40, name="sessions", keys=20),
    *in_each(STRICT, RedisClients, 30, name="counters", keys=10),
    *in_each(STRICT, RedisClients, 30, name="locks", keys=80),
)


class RedisSplit(Experiment):
    """Redis clients keep sessions, counters and locks on both sides of a split."""

    id = "E33"
    name = "redis-split"
    title = "Redis clients keep sessions, counters and locks on both sides of a split"
    hypothesis = "In a split a Redis client gets a right answer or an error, never a wrong one."
    faults = "All links between n1 n2 and n3 n4 n5 are cut."
    must_hold = (
        "A GET shows every SET and INCR that was acknowledged before it, and none that was refused."
        " At most one SET NX of a key succeeds. So it is with scripts that count or lock."
    )
    predicted = "A key is served only on the side that has two of its primaries."
    expect = (as_the_ring_says,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return halves(cuts, LOAD)

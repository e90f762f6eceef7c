"""What a seed draws for a world of transactions on objects."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, fields, replace

from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT
from tests.simulation.swarm.object_transactions.clients import MIXES
from tests.simulation.swarm.transactions import plans

EVENTS = tuple(event for event in plans.EVENTS if event != "evict")


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectPlan(plans.TransactionPlan):
    """One world.

    Attributes:
        retried_share: the fraction of writes that have an idempotency key, and are retried.
        mishap_share, reuses_lanes, sends_keys: as in `RetriesPlan`.
    """

    mixes: Sequence[str] = MIXES
    pause_s: float = 0.03
    retried_share: float = 0.5
    mishap_share: float = 0.0
    reuses_lanes: bool = True
    sends_keys: bool = True

    @property
    def has_healthy_cluster(self):
        return super(ObjectPlan, self).is_calm

    @property
    def is_calm(self):
        return self.has_healthy_cluster and not self.mishap_share

    @property
    def options(self):
        options = super(ObjectPlan, self).options
        cluster = replace(options.cluster, bucket_types={CONSISTENT: {"consistent": True}})
        return replace(options, cluster=cluster)


def draw(seed):
    """The cluster and the hazards that a seed draws for Redis, with HTTP clients."""
    rng = random.Random(f"{seed}/object transactions")
    redis = plans.draw(seed)
    plan = ObjectPlan(**{field.name: getattr(redis, field.name) for field in fields(redis)})
    return replace(
        plan,
        mixes=rng.sample(MIXES, 2),
        events=["move" if event == "evict" else event for event in plan.events],
        pause_s=2 * plan.pause_s,
        collection_types=(None,),
        padding_bytes=0,
        ttls_ms=rng.choice([(), (20, 100, 500)]),
        retried_share=rng.choice([0.0, 0.5, 1.0, 1.0]),
        mishap_share=rng.choice([0.0, 0.2, 0.5]),
        reuses_lanes=rng.random() < 0.5,
    )

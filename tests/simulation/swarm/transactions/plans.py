"""What a seed draws for a world of transactions."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.swarm.ordering.messages import MessageFaults
from tests.simulation.swarm.transactions.clients import MIXES
from tests.simulation.swarm.transactions.stalls import STEPS

EVENTS = (
    *("crash", "restart", "wipe", "stutter", "freeze", "cut", "slow_node", "split", "clock"),
    *("move", "flush", "fill", "evict", "dump", "abandon", "collect"),
)
"""What may happen amid the requests; methods of `TransactionEvents`."""

PASTS = ("upgrade", "backup")
"""How a world may begin; methods of `TransactionTrial`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionPlan:
    """One world.

    Attributes:
        mixes: one is drawn for each round.
        events: one for each round; None for a round without an event.
        requests: how many a round has, apart from those during and after its event.
        pause_s: the mean time between two requests. A transaction takes about 30 ms.
        fickle: the share of requests that go to another node than the last.
        collection_types: one is drawn for each group of keys; None for a group of strings only.
        ttls_ms: one is drawn for each TTL. If it is empty, no key expires.
        padding_bytes: the size of each written value, in addition to its token.
        stalled: the steps of transactions that may stall.
    """

    nodes: int = 3
    mixes: Sequence[str] = MIXES
    events: Sequence[str | None] = (None,) * 3
    requests: int = 24
    pause_s: float = 0.015
    fickle: float = 0.7
    collection_types: Sequence[str | None] = (None,)
    ttls_ms: Sequence[int] = ()
    padding_bytes: int = 0
    clocks_ms: int = 0
    repairs: bool = True
    past: str | None = None
    stalled: Sequence[str] = ()
    faults: MessageFaults = field(default_factory=MessageFaults)

    @property
    def is_calm(self):
        """Whether nothing but the clients' own requests can delay a request."""
        has_events = not {None, "dump"}.issuperset(self.events)
        return self.faults == MessageFaults() and not (has_events or self.past or self.stalled)

    @property
    def options(self):
        return WorldOptions(
            nodes=self.nodes,
            seeds=self.nodes,
            partitions=16 if self.nodes > 3 else 8,
            clocks_ms=self.clocks_ms,
            weather=LatencyProfile(spike_share=0, split_share=0),
            cluster=ClusterConfig(stragglers_s_max=1.0),
            settings=replace(
                WorldOptions().settings,
                replica_timeout_s=1.0,
                gossip_interval_s=1.0,
                read_repair=self.repairs,
                hints_before_reads=self.repairs,
                anti_entropy_interval_s=2.0,
            ),
        )


def draw(seed):
    """What a seed stands for."""
    rng = random.Random(f"{seed}/transactions")
    plan = TransactionPlan(
        nodes=rng.choice([3, 3, 4, 5]),
        mixes=rng.sample(MIXES, 2),
        pause_s=rng.choice([0.005, 0.015, 0.04]),
        fickle=rng.choice([0.2, 0.7, 1.0]),
        collection_types=rng.choice([[None], [None, "list"], ["list", "set"]]),
        ttls_ms=rng.choice([(), (), (20, 100, 500)]),
        clocks_ms=rng.choice([0, 50, 400]),
        repairs=rng.random() < 0.5,
    )
    if rng.random() < 0.1:
        return plan
    kinds = rng.sample(EVENTS, rng.choice([1, 2, 2]))
    faults = MessageFaults(
        stranded=rng.choice([0.0, 0.05, 0.2]),
        lost=rng.choice([0.0, 0.03, 0.1]),
        slow=rng.choice([0.05, 0.2]),
        unforwarded=rng.choice([0.0, 0.3, 1.0]),
    )
    return replace(
        plan,
        nodes=5 if "split" in kinds else plan.nodes,
        events=[*kinds, rng.choice([None, *kinds])],
        padding_bytes=600 if {"fill", "evict"} & set(kinds) else 0,
        past=rng.choice(PASTS) if rng.random() < 0.2 else None,
        faults=faults if rng.random() < 0.65 else MessageFaults(),
        stalled=rng.sample(sorted(STEPS), rng.choice([0, 1, 1, 2])),
    )

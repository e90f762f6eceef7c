"""What a seed draws for the clients of shared keys: what the keys are, and what happens to them."""

from collections.abc import Sequence
from dataclasses import dataclass

from tests.simulation.swarm.ordering.keys import LINEARIZABLE_READS, MIXES, PLAIN_READS

QUEUES = (
    "rpush lpop",
    "lpush rpop",
    "rpush rpush lpop lrange llen del",
    "lpush lpush rpop lrem lrange expire persist",
)
COLLECTIONS = (
    "sadd sadd srem smembers",
    "sadd sadd sadd smembers del expire persist",
    "hmset hmset hmdel hkeys",
    "hmset hmset hmdel hkeys expire persist del",
    "zadd zadd zrem zpopmin zrange",
)
LARGE = ("rpush lpop llen", "hmset hmdel hlen")
"""These keys begin with megabytes, so clients touch only a few members at a time."""

EVENTS = ("flush", "rename", "replace", "restore", "migrate", "listing", "pipeline", "rot")
"""Methods of `KeyEvents`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyPlan:
    """The keys of one world.

    Attributes:
        mixes: for each, one key is in use at a time.
        databases: one is drawn for each key.
        pause_s, event_pause_s: mean time between two bursts of commands, and two events of a kind.
        has_workers: producers and blocking workers use the lists too.
        evicts: the databases evict keys when space is short.
    """

    mixes: Sequence[str] = QUEUES[:1]
    databases: Sequence[int] = (PLAIN_READS,)
    events: Sequence[str] = ()
    pause_s: float = 0.2
    event_pause_s: float = 2.0
    has_workers: bool = False
    evicts: bool = False

    @property
    def may_drop_keys(self):
        """Whether a key can vanish without a command that names it."""
        return self.evicts or "flush" in self.events


def draw_keys(rng, *, has_large_keys):
    """Most worlds have a few kinds of events, and some have all or none."""
    families = rng.choices([MIXES, QUEUES, COLLECTIONS], [3, 2, 2], k=rng.randint(2, 4))
    share, databases = rng.choice([0.0, 0.2, 0.2, 0.4, 1.0]), [PLAIN_READS, LINEARIZABLE_READS]
    return KeyPlan(
        mixes=[*map(rng.choice, families), *LARGE * has_large_keys],
        databases=rng.sample(databases, rng.randint(1, 2)),
        events=[event for event in EVENTS if rng.random() < share],
        pause_s=rng.choice([0.15, 0.3, 0.6]),
        event_pause_s=rng.choice([1.5, 3.0, 8.0]),
        has_workers=rng.random() < 0.6,
        evicts=rng.random() < 0.5,
    )

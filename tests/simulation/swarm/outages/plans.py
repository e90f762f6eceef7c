"""What a seed draws for a world of long outages: few faults, each of which outlasts many TTLs."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

APPLICATIONS = ("limiter", "claims", "sessions", "renewals", "counters", "deliveries")

DISK_BYTES = 2 * 2**20


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """One world.

    Attributes:
        nodes: how many each region has, by its name. One region is a cluster without a link.
        skews_ms: how much the clocks of each region are fast.
        outages: the kinds that follow each other; they are methods of `Outages`.
        applications: those that run.
        ttl_s: of windows and of sessions that are renewed.
        is_loose: database 0 answers on both sides of a split.
        claims, deletes: the options of its share.
        disk_bytes: if not 0, all disks are so small, and a cache in database 1 fills them.
        eviction: the policy of that database.
        cache_ttl_s: of its keys; 0 for one that outlasts the world if the database evicts.
        link_bytes_per_s: if not 0, each link is so thin, and large values cross it.
    """

    nodes: dict[str, int]
    skews_ms: dict[str, int]
    outages: Sequence[str]
    applications: Sequence[str]
    ttl_s: float
    stragglers_s_max: float
    is_loose: bool = False
    claims: str = "each"
    deletes: str = "lose"
    disk_bytes: int = 0
    eviction: str = "noeviction"
    cache_ttl_s: float = 0.0
    link_bytes_per_s: int = 0

    @property
    def has_regions(self):
        return len(self.nodes) > 1

    @property
    def may_fill_up(self):
        """Whether expired values may fill the disks, as a region that is away may extend them."""
        keeps_expired = self.has_regions and self.outages and self.eviction == "noeviction"
        return bool(self.disk_bytes and keeps_expired)


def draw(seed, *, regions):
    """What a seed stands for, with or without regions."""
    rng = random.Random(f"{seed}/outages")
    names = ["eu", "us", "asia"][: rng.choice((2, 2, 2, 2, 2, 3)) if regions else 1]
    kinds = ("cut", "cut", "down", "rolling") if regions else ("split", "split", "down", "rolling")
    scarce = rng.choice(("", "", "disk", "link" if regions else "disk"))
    are_clocks_apart = regions and rng.random() < 0.5
    outages = rng.choices(kinds, k=rng.choice((0, 1, 1, 1, 1, 2) if regions else (1, 1, 2)))
    applications = rng.sample(APPLICATIONS, 3)
    # Only these tell what has crossed a link, and when.
    if regions and (scarce == "link" or "rolling" in outages) and "deliveries" not in applications:
        applications[0] = "deliveries"
    if random.Random(f"{seed}/flushes").random() < 0.3:
        applications.append("flushes")
    plan = Plan(
        nodes={name: rng.choice((3, 3, 4) if regions else (3, 3, 4, 5)) for name in names},
        skews_ms={name: rng.randrange(-3000, 3001, 1000) * are_clocks_apart for name in names},
        outages=outages,
        applications=applications,
        ttl_s=rng.choice((1.5, 2.5, 4.0)),
        stragglers_s_max=rng.choice((1.0, 2.0)),
        is_loose=not regions and rng.random() < 0.6,
        claims=rng.choice(("eu", "each", "each")),
        deletes="win"
        if regions and rng.random() < (0.6 if "sessions" in applications else 0.2)
        else "lose",
        disk_bytes=DISK_BYTES if scarce == "disk" else 0,
        eviction=rng.choice(("noeviction",) * 3 + ("volatile-ttl", "allkeys-random")),
        link_bytes_per_s=rng.choice((250_000, 1_000_000)) if scarce == "link" else 0,
    )
    if plan.may_fill_up and rng.random() < 0.5:
        return replace(plan, eviction="volatile-ttl", cache_ttl_s=1.0)
    return plan

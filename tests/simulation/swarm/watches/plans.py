"""Turns a seed into the plan for a simulation in which clients watch keys through faults."""

import random
from dataclasses import dataclass, field, replace
from functools import partial

from tests.simulation.support.crossing import ENTRIES, PROPERTIES, Combination, Feature

SHORT_TTL_S = 2
LONG_TTLS_S = (3000, 6000)

FEATURE = Feature(
    values={"ttl_s": (SHORT_TTL_S, LONG_TTLS_S[0])},
)

KINDS = {
    "plain": {"allow_mult": False},
    "siblings": {"allow_mult": True},
    "strict": {"allow_mult": True, "sloppy_quorum": False},
    "consistent": {"consistent": True},
    "cache": {"allow_mult": False, "eviction": "allkeys-random"},
    "counter": {"datatype": "counter"},
    "set": {"datatype": "set"},
    "large_set": {"datatype": "set"},
    "gset": {"datatype": "gset"},
    "hll": {"datatype": "hll"},
    "map": {"datatype": "map"},
}
"""The properties that define each bucket type. A seed draws further ones."""

FAULTS = ("none", "split", "isolate", "one_way", "pause", "kill", "stop", "wipe", "region_cut")
MOVES = ("join", "leave", "n_val")
EVENTS = (*MOVES, "policy", "flush", "restore", "evict", "burst")
OPENINGS = ("before", "during", "after")

SHORT_POLL_S = 3.0
SHORT_SESSION_S = 9.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """One fault, during which clients write.

    Attributes:
        event: happens soon after the fault has begun.
        is_brief: the fault ends with the writes, perhaps before all nodes have noticed it.
        outlasts_session: the fault lasts until the nodes have forgotten each other's interests.
    """

    fault: str = "split"
    event: str | None = None
    is_brief: bool = False
    outlasts_session: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Hardship:
    """A lasting condition after the rounds (`hardship.py`).

    Attributes:
        link_bytes_per_s: the bandwidth between the watching node and its peers; 0 for no limit.
        heavy_readers: the clients that keep reading a large value through that node.
        has_little_memory: a node keeps only a few deleted keys.
        has_suspend: all machines sleep until a watched value has expired.
    """

    has_absent_node: bool = True
    link_bytes_per_s: int = 0
    round_trip_s: float = 0.0
    heavy_readers: int = 0
    has_little_memory: bool = False
    has_suspend: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchPlan:
    """One simulation.

    Attributes:
        openings: when watches open, relative to each fault. Those that open after it do so at once.
        has_backlog: hints are delivered slowly, and anti-entropy is disabled.
        has_regions: clients also write in a second region.
        has_expiry: some writes have a TTL, and clients touch keys.
        has_slow_readers: some clients stop reading during each round, and values are large.
        reports_overflow: a node keeps only two changed keys for each watching node.
        has_short_sessions: polls and sessions last seconds instead of minutes.
        settings: of the nodes and the cluster.
        properties: further properties, by kind.
    """

    nodes: int = 5
    kinds: tuple[str, ...] = ("siblings",)
    rounds: tuple[Round, ...] = (Round(),)
    openings: tuple[str, ...] = ("before",)
    has_backlog: bool = False
    has_regions: bool = False
    has_expiry: bool = False
    has_slow_readers: bool = False
    reports_overflow: bool = False
    has_short_sessions: bool = True
    hardship: Hardship | None = None
    settings: Combination = field(default_factory=Combination)
    properties: dict = field(default_factory=dict)

    def combination_of(self, kind):
        """All properties that are set for a kind of bucket."""
        return Combination(KINDS[kind] | self.properties.get(kind, {}))

    @property
    def causes(self):
        """The faults and events of all rounds."""
        return {cause for planned in self.rounds for cause in (planned.fault, planned.event)}


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/watches")
    plan = _draw_with_defaults(rng)
    settings = FEATURE.draw(rng, among=ENTRIES - PROPERTIES, accepts=partial(_has_room, plan))
    further = PROPERTIES - {"consistent", "datatype"}
    properties = {kind: FEATURE.draw(rng, KINDS[kind], among=further).values for kind in plan.kinds}
    hardship = _draw_hardship(rng) if not plan.has_regions and rng.random() < 0.5 else None
    return replace(plan, settings=settings, properties=properties, hardship=hardship)


def _draw_hardship(rng):
    return Hardship(
        has_absent_node=rng.random() < 0.7,
        link_bytes_per_s=rng.choice((0, 100_000, 400_000)),
        round_trip_s=rng.choice((0.0, 0.1, 0.3)),
        heavy_readers=rng.choice((0, 0, 2)),
        has_little_memory=rng.random() < 0.3,
        has_suspend=rng.random() < 0.3,
    )


def _has_room(plan, settings):
    """Whether every replica can always have a node, and a machine, of its own."""
    if settings.values.get("weight") == 0 or "machine" in settings.values:
        return plan.nodes == 5 and not {"leave", "n_val"} <= plan.causes
    return True


def _draw_with_defaults(rng):
    has_regions = rng.random() < 0.12
    has_backlog = not has_regions and rng.random() < 0.35
    has_short_sessions = has_regions or rng.random() < 0.9
    faults = [*FAULTS[:-1], "split", "split"] + ["region_cut"] * (4 if has_regions else 0)
    events = [event for event in EVENTS if not (has_backlog and event in MOVES)]
    if has_regions:
        events.remove("leave")
    rounds = []
    for event in rng.sample([*events, None, None, None, None], rng.choice((1, 1, 2))):
        length = rng.choice(("brief", "usual", "usual", "long" if has_short_sessions else "usual"))
        rounds.append(
            Round(
                fault=rng.choice(faults),
                event=event,
                is_brief=length == "brief",
                outlasts_session=length == "long",
            )
        )
    kinds = rng.sample(list(KINDS), 2)
    for planned in rounds:
        if planned.event == "evict":
            kinds[0] = "cache"
        elif planned.event == "policy":
            kinds[1] = rng.choice(("plain", "siblings"))
    return WatchPlan(
        nodes=3 if has_regions else rng.choice((4, 5, 5)),
        kinds=tuple(dict.fromkeys(kinds)),
        rounds=tuple(rounds),
        openings=tuple(rng.sample(OPENINGS, rng.choice((1, 2, 2, 3)))),
        has_backlog=has_backlog,
        has_regions=has_regions,
        has_expiry=rng.random() < 0.4,
        has_slow_readers=rng.random() < 0.15,
        reports_overflow=rng.random() < 0.25,
        has_short_sessions=has_short_sessions,
    )

"""Turns a seed into the plan for a simulation in which one node is behind a slow link."""

import math
import random
from dataclasses import dataclass, field, replace
from functools import partial

from tests.simulation.support.bottleneck import SLOWEST_BYTES_PER_S
from tests.simulation.support.crossing import Combination, Feature

MOVES = ("rebalance", "peer_leaves", "slow_node_leaves")
MECHANISMS = ("handoff", "anti_entropy", "read_repair", "rebuild", "live", *MOVES)
REMOVALS = ("deleted", "expires", "replaced_and_expires")
FATES = ("kept", "overwritten", *REMOVALS)
RESTARTS = ("restart_slow_node", "restart_peer")
EVENTS = (*RESTARTS, "outage", "peer_outage", "recovers", "slows_down")
RELEASES = ("current", "mixed", "not_upgraded")

DISK_EVENTS = ("slow_disk_fills", "all_disks_fill")
HINTLESS_MECHANISMS = ("anti_entropy", "read_repair")

VALUES_MAX = 120

READ_KEYS = 4
"""How many values the readers and the watch request."""

UPDATE_BYTES_MAX = 3_500_000
"""The most members that fit into one update of a data type."""

TTL_S = 20
"""Values that expire do so a few seconds after their transfer has begun."""

FEATURE = Feature(
    excluded={
        **dict.fromkeys(
            ("link_bytes_per_s_max", "link_queue_keys_max"),
            "It limits the links between regions, and this link is within one cluster.",
        ),
    },
    values={"stragglers_s_max": (2.0, 3.0, 10.0), "ttl_s": (TTL_S, 20_000)},
)


@dataclass(frozen=True, slots=True, kw_only=True)
class BottleneckPlan:
    """One simulation.

    Attributes:
        mechanism: why values must cross the slow link.
        fates: what clients do to each key once the transfers have begun.
        events: these happen one after the other during the transfers.
        reset_every_s: how often the slow node's connections are reset; 0 for never.
        delay_s: the additional latency of the slow link, in each direction.
        commit_s: the additional latency of the slow node's disk.
        releases: `mixed` keeps one node on the previous release, and `not_upgraded` none. In both,
            the cluster is at that release's feature level.
        combination: the settings, and the properties of the transferred keys' bucket.
        sibling_count: how many concurrent values share the bytes of each key.
        reader_count: how many clients of the slow node keep reading values across its link.
        has_watch: another of its clients watches those values.
        read_bytes: the size of each of those values.
        rereads: a client keeps reading the transferred keys, and each read finds them missing.
        has_down_node: the last node stays down during the repair. It has none of the keys.
    """

    mechanism: str = "anti_entropy"
    nodes: int = 3
    bytes_per_s: int = SLOWEST_BYTES_PER_S
    value_bytes: int = 300_000
    fates: tuple[str, ...] = ("kept",)
    events: tuple[str, ...] = ()
    reset_every_s: float = 0.0
    delay_s: float = 0.0
    commit_s: float = 0.0
    releases: str = "current"
    stragglers_s_max: float = 2.0
    combination: Combination = field(default_factory=Combination)
    sibling_count: int = 1
    reader_count: int = 0
    has_watch: bool = False
    read_bytes: int = 70_000
    rereads: bool = False
    has_down_node: bool = False

    @property
    def n_val(self):
        return self.combination.values.get("n_val", 3)

    @property
    def has_large_requests(self):
        """Whether clients move values across the slow link during the repair."""
        return "overwritten" in self.fates or self.requested_bytes > 0

    @property
    def requested_bytes(self):
        """The size of the values that the readers and the watch request at once."""
        return self.read_bytes * (self.reader_count + (READ_KEYS if self.has_watch else 0))

    @property
    def total_bytes(self):
        return self.value_bytes * len(self.fates)


def collection_s(stragglers_s_max):
    """About how long a tombstone is kept if nothing postpones its collection."""
    return 8 * stragglers_s_max + 5


def draw(seed):
    """The plan for a seed. Clients compete with repair in some of those with default settings."""
    plan = draw_without_clients(seed)
    rng = random.Random(f"{seed}/bottlenecks/clients")
    if rng.random() < 0.25:
        plan = _draw_transfers(seed)
    if plan.combination.values or plan.mechanism in MOVES or plan.releases != "current":
        return plan
    # Tombstones are collected only while all nodes are up, and events restart nodes.
    has_down_node = not {*plan.fates} & {*REMOVALS} and rng.random() < 0.5
    return replace(
        plan,
        nodes=4,
        reader_count=rng.choice((0, 2, 8)),
        has_watch=rng.random() < 0.5,
        read_bytes=int(rng.choice((0.1, 0.7, 2.3)) * plan.bytes_per_s),
        rereads=rng.random() < 0.3,
        has_down_node=has_down_node,
        events=() if has_down_node else plan.events,
        delay_s=rng.choice((plan.delay_s, plan.delay_s, 0.22)),
    )


def draw_without_clients(seed):
    """One plan in four keeps the default properties and settings."""
    plan = _draw_transfers(seed)
    rng = random.Random(f"{seed}/bottlenecks/crossing")
    if rng.random() < 0.25:
        return plan
    fixed = {"stragglers_s_max": plan.stragglers_s_max}
    if plan.value_bytes <= UPDATE_BYTES_MAX:
        fixed |= rng.choice(({}, {}, {}, {"consistent": True}, {"datatype": "set"}))
    if rng.random() < 0.3:  # the bucket's default TTL matters most where values expire
        fixed["ttl_s"] = TTL_S if "expires" in plan.fates else rng.choice(FEATURE.drawn["ttl_s"])
    combination = FEATURE.draw(rng, fixed, accepts=partial(_can_run, plan))
    values = combination.values
    events = plan.events
    if rng.random() < (0.7 if "eviction" in values else 0.15):
        events = (rng.choice(DISK_EVENTS), *events)
    sibling_count = rng.choice((1, 2, 3)) if keeps_siblings(combination.properties) else 1
    # A write that is repeated after an unknown outcome can leave a second sibling.
    sibling_count = min(sibling_count, values.get("siblings_max", 100) // 2)
    return replace(plan, combination=combination, events=events, sibling_count=sibling_count)


def keeps_siblings(properties):
    """Whether a bucket type with these properties shows concurrent writes as siblings."""
    has_one_value = {"consistent", "datatype", "last_write_wins", "write_once"} & properties.keys()
    return bool(properties) and properties.get("allow_mult", True) and not has_one_value


def _can_run(plan, combination):
    """Whether the plan's values can still be written, and must still cross the slow link."""
    values = combination.values
    n_val = values.get("n_val", 3)
    limits = (values.get(name, math.inf) for name in ("object_bytes_max", "siblings_bytes_max"))
    # A write that is repeated after a timeout can leave a second sibling.
    uncompressed_bytes = plan.value_bytes * (2 if values.get("compression") else 1)
    if min(limits) < 2.2 * uncompressed_bytes:
        return False
    if "datatype" in values and (
        values.get("last_write_wins")
        or values.get("write_once")
        or not values.get("allow_mult", True)
    ):
        return False  # such a bucket rejects every update
    if "datatype" in values and plan.value_bytes > UPDATE_BYTES_MAX:
        return False
    if values.get("replica_timeout_s", math.inf) < 3 * (plan.commit_s + 2 * plan.delay_s):
        return False  # small writes would time out even on an idle link
    needed_repairs = {
        "handoff": {"hinted_handoff"},
        "read_repair": {"read_repair"},
    }.get(plan.mechanism, {"anti_entropy"})
    if {"hints_bytes_max", "hint_age_s_max"} & values.keys():
        needed_repairs.add("anti_entropy")
    if needed_repairs & values.keys():
        return False
    if values.get("weight") == 0 and (plan.nodes == 3 or plan.mechanism in MOVES):
        return False  # the last node is the slow one, or the move needs it
    if n_val < 3 and values.get("consistent"):
        return False  # no write would succeed without the slow node
    # A single copy has nothing to be repaired from, and its clients depend on the slow link.
    is_only_moved = plan.mechanism in ("handoff", *MOVES) and {*plan.fates} == {"kept"}
    return n_val > 1 or is_only_moved


def _draw_transfers(seed):
    rng = random.Random(f"{seed}/bottlenecks")
    mechanism = rng.choice(("handoff", "anti_entropy", "rebuild", *MECHANISMS))
    releases = rng.choices(RELEASES, weights=(8, 1, 1))[0]
    bytes_per_s = rng.choice((SLOWEST_BYTES_PER_S, SLOWEST_BYTES_PER_S, 50_000, 120_000, 400_000))
    events = rng.sample(EVENTS, rng.choice((0, 0, 1, 1, 2)))
    # The deadline assumes that a link which has recovered stays fast.
    events = tuple(sorted(events, key=lambda event: event == "recovers"))
    if "slows_down" in events:
        bytes_per_s = rng.choice((120_000, 400_000))
    stragglers_s_max = rng.choice((2.0, 2.0, 3.0))
    if rng.random() < 0.4:  # a transfer outlasts the tombstone of its key
        bytes_per_s = min(bytes_per_s, 120_000)  # larger values only cost CPU time
        value_s = rng.uniform(1.4, 2) * collection_s(stragglers_s_max)
        fates = (rng.choice(REMOVALS), *rng.sample(("kept", *REMOVALS), rng.choice((0, 0, 1))))
    else:
        value_s = rng.choice((0.07, 0.5, 3, 12)) * rng.uniform(0.7, 1.4)
        fates = _draw_fates(rng, value_s)
        if not {*fates} & {*REMOVALS}:
            stragglers_s_max = 10.0
    return BottleneckPlan(
        mechanism=mechanism,
        nodes=4 if mechanism in MOVES else rng.choice((3, 3, 4)),
        bytes_per_s=bytes_per_s,
        value_bytes=int(value_s * bytes_per_s),
        fates=fates,
        events=events,
        reset_every_s=rng.choice((0, 0, 0, 0, rng.uniform(5, 10))),
        delay_s=rng.choice((0, 0, 0, 0.03, 0.2)),
        commit_s=rng.choice((0, 0, 0, 0, 0.4)),
        releases=releases,
        stragglers_s_max=stragglers_s_max,
    )


def _draw_fates(rng, value_s):
    """The fates of as many keys as the link carries in 10 to 30 seconds."""
    count = min(max(round(rng.uniform(10, 30) / value_s), 2), VALUES_MAX)
    fates = ["kept"] * count
    changed = [fate for fate in FATES[1:] if rng.random() < 0.3][: count - 1]
    for fate, index in zip(changed, rng.sample(range(count), len(changed)), strict=True):
        fates[index] = fate
    return tuple(fates)

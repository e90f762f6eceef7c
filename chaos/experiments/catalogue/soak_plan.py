"""Generates a soak test's modes, workloads, settings and fault schedule from a seed. Pure.

This is swarm testing (Groce et al., 2012; TigerBeetle's VOPR): each round first chooses a random
subset of the options, and then uses only that subset. This reaches states that a mix of all options
never does.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from random import Random
from typing import Final, NamedTuple, TypeVar

from msgspec import structs

from chaos.checkers.recordings.expiry import TOUCHED_S
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.experiments.trial.plan import NODES, LoadSpec, MembershipChange, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.generator import CUT_SHAPES, FaultTarget
from chaos.faults.links import CutKind
from chaos.faults.schedule import (
    STUTTER_PERIOD_S,
    KillTrigger,
    ScheduledFault,
    schedule_short_pauses,
)
from chaos.workloads.blind import BlindWrites
from chaos.workloads.cart import ShoppingCarts
from chaos.workloads.claims import NameClaims
from chaos.workloads.counters import DataTypeUpdates
from chaos.workloads.deletes import Deletes
from chaos.workloads.expiring import ConcurrentTtls, ExpiringValues
from chaos.workloads.multi_key import LISTED, BulkReadsAndWrites, KeyLists
from chaos.workloads.redis_clients import LOOSE, REDIS, RedisUseCases
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd
from chaos.workloads.workload import Workload
from chaos.workloads.write_once import WriteOnce

ROUND_S: Final = 60.0
"""The approximate length of a round of the soak. Each round starts a new cluster."""


class _Work(NamedTuple):
    """How a soak uses a workload.

    Attributes:
        weight: its share of the load; lower if it sends requests in pairs, or its values grow.
        keys: the minimum and maximum number of keys.
    """

    workload: Callable[..., Workload]
    weight: float
    keys: tuple[int, int]


WORKLOADS: Final[Mapping[str, _Work]] = {
    "registers": _Work(Registers, 1.0, (10, 60)),
    "set-add": _Work(SetAdd, 0.4, (2, 6)),
    "cart": _Work(ShoppingCarts, 0.4, (3, 8)),
    "deletes": _Work(Deletes, 0.5, (4, 12)),
    "blind": _Work(BlindWrites, 0.5, (3, 8)),
    "batches": _Work(BulkReadsAndWrites, 0.1, (8, 20)),
    "claims": _Work(NameClaims, 0.4, (3, 8)),
}

_TYPES: Final = (Conflicts.COUNTER, Conflicts.SET)
_TOKEN: Final = ConsistencyMode(r=1, w=1, sloppy=True, token=True)

FEATURES: Final[Mapping[str, tuple[LoadSpec, ...]]] = {
    "lists": load_per_mode([LISTED], KeyLists, 6, keys=20),
    "tokens": load_per_mode([_TOKEN], Deletes, 10, keys=4),
    "loose types": load_per_mode(
        [ConsistencyMode(r=1, w=1, sloppy=True, conflicts=c) for c in _TYPES],
        DataTypeUpdates,
        4,
        keys=3,
    ),
    "strict types": load_per_mode(
        [ConsistencyMode(r=2, w=3, sloppy=False, conflicts=c) for c in _TYPES],
        DataTypeUpdates,
        4,
        keys=3,
    ),
    "sessions": load_per_mode([REDIS], RedisUseCases, 8, name="sessions", keys=4, by_sentinel=True),
    "counters": load_per_mode([REDIS], RedisUseCases, 10, name="counters", keys=3),
    "locks": load_per_mode([REDIS], RedisUseCases, 10, name="locks", keys=240),
    "leases": load_per_mode([REDIS], RedisUseCases, 24, name="leases", keys=2),
    "expiry": load_per_mode([LISTED], ExpiringValues, 3, keys=180),
    "loose locks": load_per_mode([LOOSE], RedisUseCases, 10, name="locks", keys=240),
    "rival TTLs": load_per_mode(
        [ConsistencyMode(r=1, w=1, sloppy=True, conflicts=Conflicts.COUNTER)],
        ConcurrentTtls,
        3,
        keys=180,
    ),
}
"""Optional loads that test one feature each, in a fixed mode. Few keys make requests conflict."""

_NEED_RIGHT_CLOCKS: Final = ("leases", "expiry", "rival TTLs")
"""The features that are left out of a round with a wrong clock. A node that is cut off from the
majority uses its own clock, so TTLs are then not exact."""

_CUTS: Final = (*CUT_SHAPES, "requests or replies", "swizzle", "flapping")
_DISTURBANCES: Final = ("delay", "throttle", "tear", "reset-links")
_DOWNS: Final = (
    *("kill", "kill all", "checkpoint", "pause", "stutter"),
    *("idle", "wipe", "clock", "fill-disk"),
)

SPARE: Final = "n6"
"""The node that joins or leaves. No client sends requests to it."""

_CHANGES: Final = (
    MembershipChange(through="n1", join=(SPARE,), is_first=True),
    MembershipChange(through="n1", leave=(SPARE,), is_first=True),
)
_ONCE_RATE_HZ: Final = 3.0

_GAP_S: Final = (0.5, 3.0)
_RATE_HZ: Final = (60.0, 140.0)
_PLAIN_RATE_HZ_MIN: Final = 40.0  # minimum rate of `WORKLOADS`, regardless of `FEATURES`
_IDLE_S: Final = 1.5
_RECOVERY_S: Final = 4.0  # a node that was down needs some time to start, and to catch up

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class SoakRound:
    """The load, settings and faults of one cluster.

    Attributes:
        lasts_s: the length of the period in which faults are scheduled.
        load: what the clients request.
        node: settings of every node.
        faults: the faults, sorted by their start.
        load_pauses_s: as in `TrialPlan`.
        change: a membership change, requested just before the faults.
    """

    lasts_s: float
    load: tuple[LoadSpec, ...]
    node: Mapping[str, object]
    faults: tuple[ScheduledFault, ...]
    load_pauses_s: tuple[tuple[float, float], ...] = ()
    change: MembershipChange | None = None

    @property
    def clock_fault_count(self) -> int:
        """The number of the round's faults that set a clock wrong."""
        return sum(scheduled.fault.kind == "clock" for scheduled in self.faults)


def draw_rounds(
    seed: int,
    duration_s: float,
    clients: Sequence[str],
    ways_to_cut: Sequence[CutKind] = tuple(CutKind),
) -> tuple[SoakRound, ...]:
    """The rounds of a soak that lasts `duration_s`. The links of `clients` may be disturbed too."""
    count = max(1, round(duration_s / ROUND_S))
    return tuple(
        _round(Random(f"soak {seed} {number}"), duration_s / count, clients, ways_to_cut)
        for number in range(count)
    )


def _round(
    rng: Random, lasts_s: float, clients: Sequence[str], ways_to_cut: Sequence[CutKind]
) -> SoakRound:
    downs = _some(rng, _DOWNS, fewest=0)
    if "wipe" in downs:
        # No clock faults with wipes: the writes that prove a clock wrong use W=1, and may be lost.
        downs = [kind for kind in downs if kind != "clock"]
    change = None if "wipe" in downs else rng.choice((None, *_CHANGES))
    drawn = []
    if change and change.join:
        drawn.append(ScheduledFault(Fault.of(rng.choice(("pause", "kill")), SPARE), 2.0))
    for slot in _slots(rng, lasts_s, _some(rng, _CUTS, fewest=1)):
        drawn += _cuts(rng, slot, rng.choice(ways_to_cut))
    for slot in _slots(rng, lasts_s, _some(rng, _DISTURBANCES, fewest=0)):
        drawn += map(slot.schedule, _disturbances(rng, slot.kind, clients))
    for slot in (of_nodes := _slots(rng, lasts_s, downs, rest_s=_RECOVERY_S)):
        drawn += _downs(rng, slot)
    faults = _one_wipe(sorted(drawn, key=lambda scheduled: scheduled.at_s))
    features = [name for name in FEATURES if rng.random() < 0.6]
    if "clock" in downs:
        features = [name for name in features if name not in _NEED_RIGHT_CLOCKS]
    return SoakRound(
        lasts_s=lasts_s,
        # With a wipe, use W >= 2: a write with W=1 may legitimately be lost with its only disk.
        load=_load(rng, lasts_s, features, w_min=2 if "wipe" in downs else 1),
        change=change,
        node=_settings(rng),
        faults=tuple(faults),
        load_pauses_s=tuple((slot.at_s, _IDLE_S) for slot in of_nodes if slot.kind == "idle"),
    )


def _some(rng: Random, options: Sequence[_T], *, fewest: int) -> list[_T]:
    """A random subset of at least `fewest` options, in their order."""
    number = rng.randint(fewest, len(options))
    chosen = set(rng.sample(range(len(options)), number))
    return [option for place, option in enumerate(options) if place in chosen]


# ---- load


def _load(
    rng: Random, lasts_s: float, features: Sequence[str], *, w_min: int
) -> tuple[LoadSpec, ...]:
    """Generate load in a sloppy mode (for siblings), a strict one (for errors) and maybe more."""
    modes = [
        _mode(rng, Conflicts.SIBLINGS, w_min, sloppy=True),
        _mode(rng, Conflicts.SIBLINGS, 2, sloppy=False),
    ]
    for _ in range(rng.randint(0, 2)):
        conflicts = Conflicts.LWW if rng.random() < 0.5 else Conflicts.SIBLINGS
        modes.append(_mode(rng, conflicts, w_min, sloppy=rng.random() < 0.6))
    pairs = [(mode, name) for mode in dict.fromkeys(modes) for name in _some_work(rng)]
    if (modes[0], "blind") not in pairs:
        pairs.append((modes[0], "blind"))
    more = [_fitted(flow, lasts_s, w_min) for name in features for flow in FEATURES[name]]
    rate_hz = max(rng.uniform(*_RATE_HZ) - sum(flow.rate_hz for flow in more), _PLAIN_RATE_HZ_MIN)
    shares = [rng.uniform(1, 4) * WORKLOADS[name].weight for _, name in pairs]
    flows = [
        LoadSpec(
            workload=WORKLOADS[name].workload,
            mode=mode,
            rate_hz=round(rate_hz * share / sum(shares), 1),
            options={"keys": rng.randint(*WORKLOADS[name].keys)},
        )
        for (mode, name), share in zip(pairs, shares, strict=True)
    ]
    n = rng.randint(w_min, 3)
    burst = rng.choice((1, 4))
    once = ConsistencyMode(
        r=rng.randint(1, n), w=rng.randint(w_min, n), sloppy=rng.random() < 0.3, n=n
    )
    keys = {"keys": 24 + int(_ONCE_RATE_HZ * burst * lasts_s), "preloaded": 24, "burst": burst}
    flows.append(LoadSpec(workload=WriteOnce, mode=once, rate_hz=_ONCE_RATE_HZ, options=keys))
    return (*flows, *more)


def _fitted(flow: LoadSpec, lasts_s: float, w_min: int) -> LoadSpec:
    """Fit a load to its round: raise W to `w_min`, and let no value expire after the load ends."""
    mode = structs.replace(flow.mode, w=max(flow.mode.w, w_min))
    ends = (
        {"lasts_s": lasts_s - 2 * TOUCHED_S}
        if flow.workload in (ExpiringValues, ConcurrentTtls)
        else {}
    )
    return replace(flow, mode=mode, options={**flow.options, **ends})


def _some_work(rng: Random) -> list[str]:
    return _some(rng, list(WORKLOADS), fewest=1)[:3]


def _mode(rng: Random, conflicts: Conflicts, w_min: int, *, sloppy: bool) -> ConsistencyMode:
    return ConsistencyMode(
        r=rng.randint(1, 3), w=rng.randint(w_min, 3), sloppy=sloppy, conflicts=conflicts
    )


def _settings(rng: Random) -> dict[str, object]:
    return {
        "read_repair": rng.random() < 0.6,
        "handoff_interval_s": rng.choice((0.25, 0.5, 1.0)),
        "anti_entropy_interval_s": rng.choice((0.5, 1.0, 2.0)),
        "replica_timeout_s": rng.choice((0.3, 0.5, 0.8)),
        "tombstone_collection": rng.random() < 0.8,
    }


# ---- faults


class _Slot(NamedTuple):
    """A time span that is reserved for one kind of fault."""

    kind: str
    at_s: float
    lasts_s: float

    def schedule(self, fault: Fault) -> ScheduledFault:
        return ScheduledFault(fault, self.lasts_s, at_s=self.at_s)


def _slots(rng: Random, lasts_s: float, kinds: Sequence[str], rest_s: float = 0.0) -> list[_Slot]:
    """Draw consecutive time slots for faults of these kinds, all ending within `lasts_s`."""
    slots = []
    at_s = rng.uniform(*_GAP_S)
    while kinds and at_s < lasts_s - 2:
        slots.append(_Slot(rng.choice(kinds), at_s, min(rng.uniform(2, 7), lasts_s - at_s)))
        at_s += slots[-1].lasts_s + rest_s + rng.uniform(*_GAP_S)
    return slots


def _cuts(rng: Random, slot: _Slot, how: CutKind) -> Iterator[ScheduledFault]:
    def draw_cut(shape: str) -> Fault:
        return replace(CUT_SHAPES[shape](FaultTarget(rng, NODES)), how=how)

    if slot.kind == "swizzle":  # cut pairs one by one, then heal them in a different order
        pairs = rng.sample(list(combinations(NODES, 2)), rng.randint(3, 5))
        step_s = slot.lasts_s / 3 / len(pairs)
        ends = rng.sample(range(len(pairs)), len(pairs))
        for place, (pair, end) in enumerate(zip(pairs, ends, strict=True)):
            at_s = slot.at_s + place * step_s
            lasts_s = slot.lasts_s - (place + end) * step_s
            yield ScheduledFault(Fault.of("cut", *pair, how=how), lasts_s, at_s=at_s)
    elif slot.kind == "flapping":
        cut = draw_cut(rng.choice(("split", "isolate")))
        period_s = rng.uniform(1.6, 2.4)
        for number in range(max(1, int(slot.lasts_s / period_s))):
            yield ScheduledFault(cut, period_s / 2, at_s=slot.at_s + number * period_s)
    elif slot.kind == "requests or replies":  # replies alone cannot be refused
        only = "requests" if how is CutKind.REFUSE else rng.choice(("requests", "replies"))
        yield slot.schedule(replace(draw_cut("isolate"), only=only))
    else:
        yield slot.schedule(draw_cut(slot.kind))


def _disturbances(rng: Random, kind: str, clients: Sequence[str]) -> list[Fault]:
    """Draw a fault for all links, for one node's links, or for the clients' links to a node."""
    node = rng.choice(NODES)
    delay_ms = rng.randint(20, 150)
    groups = rng.choice([NODES, [node], [clients, node]])
    options: Mapping[str, object] = {
        "delay": {"delay_ms": delay_ms, "jitter_ms": rng.randint(0, delay_ms)},
        "throttle": {"kb_per_s": rng.randint(20, 100)},
        "tear": {"size_bytes": rng.randint(50, 5000)},
        "reset-links": {"delay_ms": rng.randint(0, 300)},
    }[kind]
    only = rng.choice(("requests", "replies", ""))
    slices = [Fault.of("slice", *groups, only=only)] if kind == "tear" else []
    return [Fault.of(kind, *groups, only=only, **options), *slices]


def _downs(rng: Random, slot: _Slot) -> Iterator[ScheduledFault]:
    nodes = rng.sample(NODES, 2)
    match slot.kind:
        case "kill":
            yield slot.schedule(Fault.of("kill", nodes if rng.random() < 0.3 else nodes[0]))
        case "kill all":
            trigger = KillTrigger.ACKNOWLEDGEMENT
            yield ScheduledFault(Fault.of("kill", NODES), 0.5, at_s=slot.at_s, trigger=trigger)
        case "checkpoint":
            trigger = KillTrigger.CHECKPOINT
            yield ScheduledFault(Fault.of("kill", nodes), 0.5, at_s=slot.at_s, trigger=trigger)
        case "fill-disk":
            yield slot.schedule(Fault.of("fill-disk", nodes))
        case "wipe":
            yield slot.schedule(Fault.of(rng.choice(("old-disk", "wipe")), nodes[0]))
        case "stutter":
            yield from schedule_short_pauses(
                nodes[:1] * max(1, int(slot.lasts_s / STUTTER_PERIOD_S)), slot.at_s
            )
        case "pause":
            yield slot.schedule(Fault.of("pause", nodes[0]))
        case "clock":
            offset_s = round(rng.choice((-1, 1)) * rng.uniform(1, 30), 1)
            yield slot.schedule(Fault.of("clock", nodes[0], offset_s=offset_s))


def _one_wipe(faults: Sequence[ScheduledFault]) -> Iterator[ScheduledFault]:
    """Keep the first disk loss, and turn later ones into kills.

    A second disk loss could destroy the last copy of a write, unless the first disk had been
    rebuilt by then.
    """
    has_wiped = False
    for scheduled in faults:
        is_wipe = scheduled.fault.kind in ("wipe", "old-disk")
        yield (
            replace(scheduled, fault=replace(scheduled.fault, kind="kill"))
            if is_wipe and has_wiped
            else scheduled
        )
        has_wiped |= is_wipe

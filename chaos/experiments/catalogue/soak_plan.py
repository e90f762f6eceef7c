"""What a soak does, drawn from a seed: modes, workloads, settings, and what breaks when. Pure.

Swarm testing (Groce et al., 2012; TigerBeetle's VOPR): each round first draws a subset of the
options, and then uses only these. That reaches states which a mix of everything never does.
"""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final, NamedTuple, TypeVar

from msgspec import structs

from chaos.checkers.recordings.expiry import TOUCHED_S
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.experiments.trial.plan import NODES, LoadSpec, MembershipChange, in_each
from chaos.faults.links import (
    CutKind,
    Link,
    Stream,
    Toxic,
    bandwidth,
    between,
    bridge,
    isolate,
    latency,
    limit_data,
    majorities_ring,
    one_way,
    replies_only,
    requests_only,
    reset_peer,
    slicer,
    split,
)
from chaos.faults.plans import (
    STUTTER_PERIOD_S,
    ClockOff,
    Cut,
    DiskFull,
    Disturbed,
    FaultPlan,
    Idle,
    Killed,
    Moment,
    OldDisk,
    Paused,
    Scheduled,
    stutter,
)
from chaos.workloads.blind import Blind
from chaos.workloads.cart import Cart
from chaos.workloads.claims import Claims
from chaos.workloads.counters import Tallies
from chaos.workloads.deletes import Deletes
from chaos.workloads.expiring import Expiring, RivalTtls
from chaos.workloads.multi_key import LISTED, Batches, Lists
from chaos.workloads.redis_clients import LOOSE, REDIS, RedisClients
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd
from chaos.workloads.workload import Workload
from chaos.workloads.write_once import Once

ROUND_S: Final = 60.0
"""The length of a round, about. Each round has a cluster of its own."""


class _Work(NamedTuple):
    """How a soak uses a workload.

    Attributes:
        weight: its share of the load; lower if a step has two requests, or objects grow.
        keys: how many objects it may use, from and to.
    """

    workload: Callable[..., Workload]
    weight: float
    keys: tuple[int, int]


WORKLOADS: Final[Mapping[str, _Work]] = {
    "registers": _Work(Registers, 1.0, (10, 60)),
    "set-add": _Work(SetAdd, 0.4, (2, 6)),
    "cart": _Work(Cart, 0.4, (3, 8)),
    "deletes": _Work(Deletes, 0.5, (4, 12)),
    "blind": _Work(Blind, 0.5, (3, 8)),
    "batches": _Work(Batches, 0.1, (8, 20)),
    "claims": _Work(Claims, 0.4, (3, 8)),
}

_TYPES: Final = (Conflicts.COUNTER, Conflicts.SET)
_TOKEN: Final = ConsistencyMode(r=1, w=1, sloppy=True, token=True)

FEATURES: Final[Mapping[str, tuple[LoadSpec, ...]]] = {
    "lists": in_each([LISTED], Lists, 6, keys=20),
    "tokens": in_each([_TOKEN], Deletes, 10, keys=4),
    "loose types": in_each(
        [ConsistencyMode(r=1, w=1, sloppy=True, conflicts=c) for c in _TYPES], Tallies, 4, keys=3
    ),
    "strict types": in_each(
        [ConsistencyMode(r=2, w=3, sloppy=False, conflicts=c) for c in _TYPES], Tallies, 4, keys=3
    ),
    "sessions": in_each([REDIS], RedisClients, 8, name="sessions", keys=4, by_sentinel=True),
    "counters": in_each([REDIS], RedisClients, 10, name="counters", keys=3),
    "locks": in_each([REDIS], RedisClients, 10, name="locks", keys=240),
    "leases": in_each([REDIS], RedisClients, 24, name="leases", keys=2),
    "expiry": in_each([LISTED], Expiring, 3, keys=180),
    "loose locks": in_each([LOOSE], RedisClients, 10, name="locks", keys=240),
    "rival TTLs": in_each(
        [ConsistencyMode(r=1, w=1, sloppy=True, conflicts=Conflicts.COUNTER)],
        RivalTtls,
        3,
        keys=180,
    ),
}
"""Loads with modes of their own. They have few keys, so that requests meet."""

_NEED_RIGHT_CLOCKS: Final = ("leases", "expiry", "rival TTLs")
"""A node that is cut off from most clocks goes by its own, so TTLs are then not exact."""

_CUTS: Final = (
    *("split", "isolation", "ring", "bridge", "one way"),
    *("pair", "dispute", "swizzle", "flapping"),
)
_DISTURBANCES: Final = ("latency", "bandwidth", "torn", "reset")
_DOWNS: Final = (
    *("kill", "kill all", "checkpoint", "pause", "stutter"),
    *("idle", "wipe", "clock", "full"),
)

SPARE: Final = "n6"
"""The node that joins or leaves. No client asks it."""

_CHANGES: Final = (
    MembershipChange(through="n1", join=(SPARE,), is_first=True),
    MembershipChange(through="n1", leave=(SPARE,), is_first=True),
)
_ONCE_RATE_HZ: Final = 3.0

_GAP_S: Final = (0.5, 3.0)
_RATE_HZ: Final = (60.0, 140.0)
_PLAIN_RATE_HZ_MIN: Final = 40.0  # however much the features take
_RECOVERY_S: Final = 4.0  # a node that was down needs some time to start, and to catch up

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """The load, settings and faults of one cluster.

    Attributes:
        lasts_s: how long faults are drawn for.
        load: what is asked.
        node: settings of every node.
        faults: by their beginning.
        change: of the members, just before the faults.
    """

    lasts_s: float
    load: tuple[LoadSpec, ...]
    node: Mapping[str, object]
    faults: tuple[Scheduled, ...]
    change: MembershipChange | None = None

    @property
    def clocks(self) -> int:
        """How often a clock is wrong."""
        return sum(isinstance(each.fault, ClockOff) for each in self.faults)


def draw(
    seed: int,
    duration_s: float,
    clients: Sequence[str],
    ways_to_cut: Sequence[CutKind] = tuple(CutKind),
) -> tuple[Round, ...]:
    """The rounds of a soak that lasts `duration_s`. The links of `clients` may be disturbed too."""
    count = max(1, round(duration_s / ROUND_S))
    return tuple(
        _round(Random(f"soak {seed} {number}"), duration_s / count, clients, ways_to_cut)
        for number in range(count)
    )


def _round(
    rng: Random, lasts_s: float, clients: Sequence[str], ways_to_cut: Sequence[CutKind]
) -> Round:
    downs = _some(rng, _DOWNS, fewest=0)
    if "wipe" in downs:
        # A wrong clock is detected by writes with W=1, which a lost disk could take with it.
        downs = [kind for kind in downs if kind != "clock"]
    if sys.platform != "linux":
        downs = [kind for kind in downs if kind != "full"]
    change = None if "wipe" in downs else rng.choice((None, *_CHANGES))
    newcomer: list[FaultPlan] = [Paused(node=SPARE), Killed(nodes=(SPARE,))]
    lanes = [
        [Scheduled(fault=rng.choice(newcomer), lasts_s=2.0)] if change and change.join else [],
        _lane(rng, lasts_s, _some(rng, _CUTS, fewest=1), _cuts(ways_to_cut)),
        _lane(rng, lasts_s, _some(rng, _DISTURBANCES, fewest=0), _disturbances(clients)),
        _lane(rng, lasts_s, downs, _downs, rest_s=_RECOVERY_S),
    ]
    faults = _one_wipe(
        sorted((each for lane in lanes for each in lane), key=lambda each: each.at_s)
    )
    features = [name for name in FEATURES if rng.random() < 0.6]
    if "clock" in downs:
        features = [name for name in features if name not in _NEED_RIGHT_CLOCKS]
    return Round(
        lasts_s=lasts_s,
        # A write that is on one disk only is rightly lost with it.
        load=_load(rng, lasts_s, features, w_min=2 if "wipe" in downs else 1),
        change=change,
        node=_settings(rng),
        faults=tuple(faults),
    )


def _some(rng: Random, options: Sequence[_T], *, fewest: int) -> list[_T]:
    """A random subset of at least `fewest` options, in their order."""
    number = rng.randint(fewest, len(options))
    chosen = set(rng.sample(range(len(options)), number))
    return [option for place, option in enumerate(options) if place in chosen]


# ---- what is asked


def _load(
    rng: Random, lasts_s: float, features: Sequence[str], *, w_min: int
) -> tuple[LoadSpec, ...]:
    """A sloppy mode, which makes siblings, a strict one, which a split can fail, and maybe more."""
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
    n, burst = rng.randint(w_min, 3), rng.choice((1, 4))
    once = ConsistencyMode(
        r=rng.randint(1, n), w=rng.randint(w_min, n), sloppy=rng.random() < 0.3, n=n
    )
    keys = {"keys": 24 + int(_ONCE_RATE_HZ * burst * lasts_s), "preloaded": 24, "burst": burst}
    flows.append(LoadSpec(workload=Once, mode=once, rate_hz=_ONCE_RATE_HZ, options=keys))
    return (*flows, *more)


def _fitted(flow: LoadSpec, lasts_s: float, w_min: int) -> LoadSpec:
    """With a W that the round's faults allow, and without values that expire after the load."""
    mode = structs.replace(flow.mode, w=max(flow.mode.w, w_min))
    ends = {"lasts_s": lasts_s - 2 * TOUCHED_S} if flow.workload in (Expiring, RivalTtls) else {}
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


# ---- what breaks


_Draw = Callable[[Random, str, float, float], Iterator[Scheduled]]
"""Draws faults of a kind, given their start and their total duration."""


def _lane(
    rng: Random, lasts_s: float, kinds: Sequence[str], draw_kind: _Draw, *, rest_s: float = 0.0
) -> list[Scheduled]:
    """Faults one after the other, none of which lasts beyond the end."""
    found: list[Scheduled] = []
    at_s = rng.uniform(*_GAP_S)
    while kinds and at_s < lasts_s - 2:
        each_s = min(rng.uniform(2, 7), lasts_s - at_s)
        found += draw_kind(rng, rng.choice(kinds), at_s, each_s)
        at_s += each_s + rest_s + rng.uniform(*_GAP_S)
    return found


def _cuts(ways_to_cut: Sequence[CutKind]) -> _Draw:
    def faults(rng: Random, kind: str, at_s: float, lasts_s: float) -> Iterator[Scheduled]:
        how = rng.choice(ways_to_cut)
        if kind == "swizzle":
            yield from _swizzle(rng, how, at_s, lasts_s)
        elif kind == "flapping":
            yield from _flapping(rng, how, at_s, lasts_s)
        else:
            yield Scheduled(at_s=at_s, lasts_s=lasts_s, fault=_cut(rng, kind, how))

    return faults


def _cut(rng: Random, kind: str, how: CutKind) -> Cut:
    nodes = rng.sample(NODES, len(NODES))
    size = rng.randint(1, 2)
    few, many = sorted(nodes[:size]), sorted(nodes[size:])
    match kind:
        case "split":
            return Cut(ways=split((few, many)), kind=how, said=f"{_all(few)} | {_all(many)}")
        case "isolation":
            ways = isolate(nodes[0], nodes)
            return Cut(ways=ways, kind=how, said=f"{nodes[0]} | all others")
        case "ring":
            said = f"ring of majorities {_all(nodes)}"
            return Cut(ways=majorities_ring(nodes), kind=how, said=said)
        case "bridge":
            left, middle, right = sorted(nodes[:2]), nodes[2], sorted(nodes[3:])
            said = f"{_all(left)} | {_all(right)}, {middle} between them"
            return Cut(ways=bridge(left, middle, right), kind=how, said=said)
        case "pair" | "dispute":  # the nodes disagree about who is down
            others = sorted(nodes[1 : 2 if kind == "pair" else 3])
            ways = split((nodes[:1], others))
            return Cut(ways=ways, kind=how, said=f"{nodes[0]} | {_all(others)} only")
    return _one_way(rng, nodes, how)


def _one_way(rng: Random, nodes: Sequence[str], how: CutKind) -> Cut:
    """Cuts what one node sends, or what it receives; possibly only requests or only replies."""
    node, others = nodes[0], nodes[1:]
    outwards = rng.random() < 0.5
    ways = one_way([node], others) if outwards else one_way(others, [node])
    said = f"{node} -> all others" if outwards else f"all others -> {node}"
    part = rng.choice(("all", "requests", "replies"))
    if part == "requests":
        return Cut(ways=requests_only(ways), kind=how, said=f"{said}, requests only")
    if part == "replies" and how is not CutKind.REFUSE:  # replies alone cannot be refused
        return Cut(ways=replies_only(ways), kind=how, said=f"{said}, replies only")
    return Cut(ways=ways, kind=how, said=said)


def _swizzle(rng: Random, how: CutKind, at_s: float, lasts_s: float) -> Iterator[Scheduled]:
    """Pairs of nodes are parted one by one, and joined again in another order."""
    pairs = rng.sample([(a, b) for a in NODES for b in NODES if a < b], rng.randint(3, 5))
    step_s = lasts_s / 3 / len(pairs)
    ends = rng.sample(range(len(pairs)), len(pairs))
    for place, ((a, b), end) in enumerate(zip(pairs, ends, strict=True)):
        begins_s = at_s + place * step_s
        ends_s = at_s + lasts_s - end * step_s
        cut = Cut(ways=between(a, b), kind=how, said=f"{a} | {b} (swizzle)")
        yield Scheduled(at_s=begins_s, lasts_s=ends_s - begins_s, fault=cut)


def _flapping(rng: Random, how: CutKind, at_s: float, lasts_s: float) -> Iterator[Scheduled]:
    """The same cut comes and goes."""
    cut = _cut(rng, rng.choice(("split", "isolation")), how)
    period_s = rng.uniform(1.6, 2.4)
    for number in range(max(1, int(lasts_s / period_s))):
        yield Scheduled(at_s=at_s + number * period_s, lasts_s=period_s / 2, fault=cut)


def _disturbances(clients: Sequence[str]) -> _Draw:
    def faults(rng: Random, kind: str, at_s: float, lasts_s: float) -> Iterator[Scheduled]:
        links, where = _links(rng, clients)
        toxics, what = _toxics(rng, kind)
        fault = Disturbed(kind=kind, toxics=dict.fromkeys(links, toxics), said=f"{what} on {where}")
        yield Scheduled(at_s=at_s, lasts_s=lasts_s, fault=fault)

    return faults


def _links(rng: Random, clients: Sequence[str]) -> tuple[frozenset[Link], str]:
    among = frozenset(Link(a, b) for a in NODES for b in NODES if a != b)
    node = rng.choice(NODES)
    match rng.choice(("all", "of a node", "to a node", "of clients")):
        case "all":
            return among, "all links between nodes"
        case "of a node":
            return frozenset(link for link in among if node in link), f"the links of {node}"
        case "to a node":
            return frozenset(link for link in among if link.target == node), f"links to {node}"
    return frozenset(Link(client, node) for client in clients), f"all clients' links to {node}"


def _toxics(rng: Random, kind: str) -> tuple[tuple[Toxic, ...], str]:
    streams = rng.choice(((Stream.UPSTREAM,), (Stream.DOWNSTREAM,), tuple(Stream)))
    which = " and ".join(stream.value for stream in streams)
    match kind:
        case "latency":
            late_ms = rng.randint(20, 150)
            vary_ms = rng.randint(0, late_ms)
            toxics = tuple(latency(stream, late_ms, vary_ms) for stream in streams)
            return toxics, f"{late_ms}±{vary_ms} ms {which}"
        case "bandwidth":
            rate = rng.randint(20, 100)
            return tuple(bandwidth(stream, rate) for stream in streams), f"{rate} kB/s {which}"
        case "torn":
            most = rng.randint(50, 5000)
            cut = tuple(limit_data(stream, most) for stream in streams)
            sliced = tuple(slicer(stream, 20, 10, 100) for stream in streams)
            return sliced + cut, f"connections torn after {most} bytes {which}"
    after_ms = rng.randint(0, 300)
    toxics = tuple(reset_peer(stream, after_ms) for stream in streams)
    return toxics, f"connections reset after {after_ms} ms {which}"


def _downs(rng: Random, kind: str, at_s: float, lasts_s: float) -> Iterator[Scheduled]:
    nodes = rng.sample(NODES, 2)
    fault: FaultPlan
    match kind:
        case "kill":
            fault = Killed(nodes=tuple(nodes) if rng.random() < 0.3 else (nodes[0],))
        case "kill all":
            fault, lasts_s = Killed(nodes=NODES, moment=Moment.ACKNOWLEDGEMENT), 0.5
        case "checkpoint":
            fault, lasts_s = Killed(nodes=tuple(nodes), moment=Moment.CHECKPOINT), 0.5
        case "idle":
            fault, lasts_s = Idle(), 1.5
        case "full":
            fault = DiskFull(nodes=tuple(nodes))
        case "wipe" if rng.random() < 0.5:
            fault = OldDisk(node=nodes[0])
        case "wipe":
            fault = Killed(nodes=(nodes[0],), wiped=True)
        case "stutter":
            yield from stutter(nodes[:1] * max(1, int(lasts_s / STUTTER_PERIOD_S)), at_s)
            return
        case "pause":
            fault = Paused(node=nodes[0])
        case _:
            offset_s = round(rng.choice((-1, 1)) * rng.uniform(1, 30), 1)
            fault = ClockOff(node=nodes[0], offset_s=offset_s)
    yield Scheduled(at_s=at_s, lasts_s=lasts_s, fault=fault)


def _one_wipe(faults: Sequence[Scheduled]) -> Iterator[Scheduled]:
    """Keeps the first loss of a disk, and turns later ones into kills.

    A second lost disk could take the last copy of a write, unless the first was refilled by then.
    """
    wiped = False
    for each in faults:
        match each.fault:
            case Killed(nodes=(node,), wiped=True) | OldDisk(node=node):
                yield replace(each, fault=Killed(nodes=(node,))) if wiped else each
                wiped = True
            case _:
                yield each


def _all(nodes: Sequence[str]) -> str:
    return " ".join(nodes)

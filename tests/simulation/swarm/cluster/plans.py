"""What a seed of the swarm draws: a cluster, its buckets, clients, and a few kinds of trouble.

Losses. A wipe, a lying disk or a rotten record takes away copies that were acknowledged, which no
store survives if it takes all of them. So one machine at most loses things in a world, and of its
writes only those are held to be acknowledged that had two nodes: of two copies on distinct machines
one is on a machine that loses nothing. That stays so while copies travel: a stand-in drops a hint
only when its target has it, or two others have, and both copies of a write never travel to one
machine, as each stand-in stands for another primary. What one machine alone acknowledged may be
lost, and is judged as of unknown outcome; so may what somebody read, hence reads do not make a
value stay there.
"""

import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.settings.schema import ClusterConfig, NodeConfig
from tests.simulation.support.accidents import ROLLBACKS, STRANGER
from tests.simulation.support.full_disks import FULL_IN_MOVE
from tests.simulation.support.redis_clients import ALONE, SLIDING, SORTED, STYLES, Commands
from tests.simulation.support.reshaping import CHANGES, DEATHS, RESIZE, Reshapes
from tests.simulation.support.sickness import SICKNESS
from tests.simulation.support.sides import BOTH_SIDES
from tests.simulation.swarm.cluster.datatypes import keys_in
from tests.simulation.swarm.cluster.index_clients import draw_keys
from tests.simulation.swarm.cluster.nemesis import (
    DISKS,
    LINKS,
    LOSSES,
    MACHINES,
    RESTART,
    SHORT,
    TIME,
    Troubles,
)
from tests.simulation.swarm.cluster.object_clients import CHANGING, Mix
from tests.simulation.swarm.cluster.operators import Changes
from tests.simulation.swarm.cluster.ttl_clients import LONG_S, Visits
from tests.simulation.swarm.features.table import FEATURES
from tests.simulation.swarm.keys.plans import KeyPlan

POLICIES: Mapping[str, Mapping[str, object]] = {
    "siblings": {"allow_mult": True},
    "newest": {"allow_mult": False},
    "last": {"allow_mult": False, "last_write_wins": True, "dvv_enabled": False},
    CHANGING: {"allow_mult": True, "dvv_enabled": False},
}
"""Bucket types by name: how each treats what is concurrent."""

SCARCE = ("siblings", "bytes", "queue")
"""Limits that are small in some worlds: of a key's siblings, of their bytes together and so of what
a message carries, and of what waits for the disk."""

SIBLINGS_BYTES_MAX = 20_000
FRAME_OVERHEAD_BYTES = 12_000
"""What a message has for all but the values of a state."""

QUEUED_BYTES_MAX = 4500
"""Three or four writes."""

NAMED_SEEDS = 1000
"""Tests rely on what the seeds below this draw, so only higher ones draw machines and commands."""

CLOCKS_MS = 50
CLOCKS_FAR_MS = 60_000
"""How far the clocks on the walls are apart, in most worlds and in some."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What a seed draws.

    Attributes:
        options: the world.
        n: replicas of each key at first.
        mix: what clients do.
        changes: what operators do.
        troubles: what goes wrong.
        trouble_s: how long clients and troubles go on.
        reshapes: what is done to the members.
        visits: what clients with TTLs and tokens do.
        datatype_keys: those of the clients of data types; none if there are no such clients.
        sought_keys: those of the clients that query; likewise.
        accidents: the mistakes that operators make.
        commands: what Redis clients do.
        features: the classes of further clients, out of `FEATURES`.
        keys: what those of the shared keys do, if they are among them.
    """

    options: WorldOptions
    n: int
    mix: Mix
    changes: Changes
    troubles: Troubles
    trouble_s: float
    reshapes: Reshapes = field(default_factory=Reshapes)
    visits: Visits = field(default_factory=Visits)
    datatype_keys: Sequence[str] = ()
    sought_keys: Sequence[str] = ()
    accidents: Sequence[str] = ()
    commands: Commands = field(default_factory=Commands)
    features: Sequence[type] = ()
    keys: KeyPlan | None = None

    @property
    def is_faultless(self) -> bool:
        """Whether nothing but planned work happens to the cluster."""
        is_aimed = self.reshapes.kinds and self.reshapes.aimed
        is_paused = self.commands.paused or "contest" in self.commands.styles
        return {*self.troubles.kinds} <= {RESTART} and not (is_aimed or is_paused or self.accidents)

    @property
    def has_losses(self) -> bool:
        """Whether a machine may lose what was durable."""
        return self.troubles.loser is not None

    @property
    def losses_are_noticed(self) -> bool:
        """Whether a node that has lost data knows it at once, so that strict reads miss nothing.

        The founder does not, if it is cut off: it takes its empty disk for a new cluster.
        """
        unnoticed = {"tail", "rot", *ROLLBACKS, *(["wipe"] if self.troubles.loser == "n1" else [])}
        return unnoticed.isdisjoint([*self.troubles.kinds, *self.accidents])


def draw(seed: int, features: Mapping[str, type] = FEATURES) -> Plan:
    """What a seed stands for."""
    plan, rng = _draw_members(seed), random.Random(f"{seed}/accidents")
    if seed >= NAMED_SEEDS:
        options = _with_machines(random.Random(f"{seed}/machines"), plan.options)
        sought_keys = draw_keys(seed, plan.mix.keys[-1].partition("/")[0])
        plan = replace(plan, options=options, sought_keys=sought_keys)
        if (
            random.Random(f"{seed}/lasting").random() < 0.25
        ):  # service is promised in a steady state
            troubles = replace(plan.troubles, at_once=1, pause_s=4.0, lasts_s=15.0)
            plan = replace(plan, troubles=troubles)
    accidents = [BOTH_SIDES] if rng.random() < 0.15 else []
    if plan.has_losses:
        choice = rng.random()
        if choice < 0.6 and set(LOSSES) & set(plan.troubles.kinds):
            kinds = ["wipe" if kind in LOSSES else kind for kind in plan.troubles.kinds]
            plan = replace(plan, troubles=replace(plan.troubles, kinds=kinds))
        if choice < 0.3:
            accidents += rng.sample(ROLLBACKS, rng.randint(1, 2))
        # No node can tell a sole seed without its disk, and a joining replica, from a new cluster.
        if plan.troubles.loser == "n1" and plan.reshapes.kinds and plan.options.seeds == 1:
            plan = replace(plan, options=replace(plan.options, seeds=2))
    # An empty disk joins whichever cluster reaches it first.
    elif {"join", "abort"}.isdisjoint(plan.reshapes.kinds) and rng.random() < 0.3:
        accidents.append(STRANGER)
    plan = replace(plan, accidents=accidents)
    if seed >= NAMED_SEEDS and (not plan.has_losses or plan.losses_are_noticed):
        plan = _with_commands(random.Random(f"{seed}/commands"), plan)
        plan = _with_sorted_sets(random.Random(f"{seed}/sorted sets"), plan)
    if seed >= NAMED_SEEDS:
        plan = _with_daily_troubles(random.Random(f"{seed}/daily"), plan)
    if plan.commands.styles:
        plan = _with_features(random.Random(f"{seed}/features"), plan, features)
    return plan


SLOW_READ_S = (0.0005, 0.002)


def with_slow_disks(plan: Plan) -> Plan:
    """The same, with stores that are far larger than memory, on network disks."""
    return replace(plan, options=replace(plan.options, read_s=SLOW_READ_S))


def _with_daily_troubles(rng: random.Random, plan: Plan) -> Plan:
    """Sickness, lack of space and planned work. Often alone, since other faults excuse errors."""
    if plan.has_losses or rng.random() < 0.55:
        kinds = [*plan.troubles.kinds, *(one for one in (*SICKNESS, SHORT) if rng.random() < 0.15)]
        return replace(plan, troubles=replace(plan.troubles, kinds=kinds))
    moves = Reshapes(kinds=rng.sample(["join", "leave", "weight"], 2), pause_s=3.0, aimed=0.0)
    troubles, reshapes = rng.choice(
        [
            (Troubles(at_once=1, kinds=[rng.choice(SICKNESS)], lasts_s=25.0), Reshapes()),
            (Troubles(at_once=1, kinds=[SHORT], pause_s=4.0), rng.choice([moves, Reshapes()])),
            (Troubles(at_once=1, kinds=[RESTART], pause_s=0.5), Reshapes()),
            (Troubles(at_once=0, kinds=(), link_bytes_per_s=rng.choice([0, 500_000])), moves),
        ]
    )
    options = replace(
        plan.options,
        commit_s=WorldOptions().commit_s,
        frame_bytes_max=WorldOptions().frame_bytes_max,
        weather=replace(plan.options.weather, spike_share=0.0),
        cluster=replace(plan.options.cluster, stragglers_s_max=2.0),
        settings=replace(
            WorldOptions().settings, anti_entropy_interval_s=2.0, handoff_interval_s=2.0
        ),
    )
    styles = [style for style in plan.commands.styles if style != "contest"]
    commands = Commands(styles=styles, ttls_s=plan.commands.ttls_s, paused=0.0)
    plan = replace(plan, options=options, commands=commands, accidents=())
    return replace(plan, troubles=troubles, reshapes=reshapes)


def _with_features(rng: random.Random, plan: Plan, features: Mapping[str, type]) -> Plan:
    """A new row at the end of the table changes nothing for the others."""
    for feature in features.values():
        if rng.random() < feature.share:
            plan = feature.adapt(replace(plan, features=[*plan.features, feature]), rng)
    return plan


def draw_for(seed: int, feature: type) -> Plan:
    """A world of the swarm with at most five nodes, in which only one feature has clients."""
    rng = random.Random(f"{seed}/one feature")
    while True:
        plan = draw(rng.randrange(NAMED_SEEDS, 2**32), {})
        if plan.commands.styles and plan.options.nodes <= 5:
            break
    plan = replace(
        plan,
        mix=replace(plan.mix, clients=0),
        visits=Visits(),
        datatype_keys=(),
        sought_keys=(),
        commands=replace(plan.commands, styles=()),
        features=[feature],
        options=replace(plan.options, partitions=8),
        trouble_s=min(plan.trouble_s, 25.0),
    )
    return feature.adapt(plan, rng)


def _with_machines(rng: random.Random, options: WorldOptions) -> WorldOptions:
    """In some worlds nodes say that they share machines, and in some planning takes time."""
    shared = rng.randint(1, 4) if rng.random() < 0.2 else 0
    if shared:  # these checks count nodes; `swarm/machines/` has those that count machines
        options = replace(options, cluster=replace(options.cluster, quorum_unit="node"))
    return replace(options, shared=shared, planning_s=rng.choice([0.0, 0.0, 0.0, 0.0, 0.3]))


def _with_commands(rng: random.Random, plan: Plan) -> Plan:
    """Redis clients are promised something while losses are noticed and most clocks are right."""
    if rng.random() < 0.4:
        return plan
    kinds = [kind for kind in plan.troubles.kinds if kind != "clock"]
    kinds += [kind for kind in TIME if rng.random() < 0.3] or ["split"]
    styles = rng.sample(list(STYLES), rng.randint(1, 3))
    styles += [style for style in ALONE if rng.random() < 0.4]
    commands = Commands(
        # What one node alone has acknowledged may go with its disk.
        styles=[style for style in styles if style != "sliding" or not plan.has_losses],
        ttls_s=rng.choice([(0.3, 1), (1, 3), (0.5, 3, 10)]),
        pause_s=rng.uniform(0.1, 0.5),
        paused=rng.choice([0.0, 0.1, 0.3]),
        has_wrong_clock="one clock" in kinds,
        has_suspends="suspend" in kinds,
    )
    cluster = plan.options.cluster
    cluster = replace(cluster, bucket_types={**cluster.bucket_types, **SLIDING})
    if (
        commands.paused or "contest" in commands.styles
    ):  # or a paused update would be dropped before it goes on
        cluster = replace(
            cluster, stragglers_s_max=rng.choice([cluster.stragglers_s_max, 5.0, 5.0])
        )
    options = replace(plan.options, cluster=cluster, clocks_ms=CLOCKS_MS, shared=0)
    troubles = replace(plan.troubles, kinds=kinds)
    return replace(plan, options=options, troubles=troubles, commands=commands)


def _with_sorted_sets(rng: random.Random, plan: Plan) -> Plan:
    if not plan.commands.styles:
        return plan
    styles = [*plan.commands.styles, *(style for style in SORTED if rng.random() < 0.3)]
    return replace(plan, commands=replace(plan.commands, styles=styles))


def _draw_members(seed: int) -> Plan:
    """The same without accidents. In most worlds the members change."""
    plan, rng = draw_steady(seed), random.Random(f"{seed}/members")
    conditional = random.Random(f"{seed}/conditions").choice([0.0, 0.0, 0.2, 0.8])
    bulk = random.Random(f"{seed}/bulk").choice([0.0, 0.0, 0.2, 0.6])
    plan = replace(plan, mix=replace(plan.mix, conditional=conditional, bulk=bulk))
    plan = replace(plan, visits=_visits(random.Random(f"{seed}/visits"), plan))
    if random.Random(f"{seed}/datatypes").random() < 0.4:
        plan = replace(plan, datatype_keys=keys_in(plan.mix.keys[0].partition("/")[0]))
    if rng.random() < 0.35:
        return plan
    kinds = [kind for kind in CHANGES if rng.random() < 0.5] or ["join", "leave"]
    troubles = plan.troubles
    # A disk that goes back forgets votes and refusals, which no agreement survives. That is a risk
    # of `durability = "os"` (promises.md, "Outdated data").
    faults = ["wipe" if kind == "tail" else kind for kind in troubles.kinds]
    if plan.has_losses and rng.random() < 0.7:
        kinds += rng.sample(DEATHS, rng.randint(1, 2))
        if rng.random() < 0.6:
            faults = [kind for kind in faults if kind not in LOSSES]
    if rng.random() < 0.5:  # amid constant trouble few moves would get far
        troubles = replace(troubles, at_once=1, pause_s=3 * troubles.pause_s)
    reshapes = Reshapes(kinds=kinds, pause_s=rng.uniform(1.0, 4.0), aimed=rng.choice([0.3, 0.8]))
    # A lower n_val may leave the only copy of a write on the machine that loses data.
    if not plan.has_losses and rng.random() < 0.4:
        reshapes = replace(reshapes, kinds=[*kinds, RESIZE])
        plan = replace(plan, mix=replace(plan.mix, follows_n_val=True))
    if rng.random() < 0.5:  # the smallest waves
        settings = replace(plan.options.settings, wave_bytes_max=1)
        plan = replace(plan, options=replace(plan.options, settings=settings))
    if random.Random(f"{seed}/full disks").random() < 0.3:
        faults += [FULL_IN_MOVE] * (1 + len(faults) // 2)
    return replace(plan, troubles=replace(troubles, kinds=faults), reshapes=reshapes)


def draw_steady(seed: int) -> Plan:
    """The same with members that stay as they are."""
    rng = random.Random(f"{seed}/swarm")
    nodes = rng.choice([3, 3, 4, 5, 5, 6, 7, 8, 9])
    n = min(nodes, rng.choice([1, 2, 3, 3, 3, 3, 4, 5]))
    has_losses = n > 1 and rng.random() < 0.3
    names = [NodeId(f"n{number + 1}") for number in range(nodes)]
    kinds = [kind for kind in LINKS + MACHINES + DISKS if rng.random() < 0.4] or ["kill"]
    if has_losses:
        kinds += rng.sample(LOSSES, rng.randint(1, len(LOSSES)))
    policies = rng.choice([["siblings"], list(POLICIES), rng.sample(list(POLICIES), 2)])
    w_min = 2 if has_losses else 1
    scarce = [limit for limit in SCARCE if rng.random() < 0.12]
    options = _options(rng, nodes, n, policies, w_min=w_min)
    return Plan(
        options=with_small_limits(options, scarce),
        n=n,
        mix=replace(
            _mix(rng, n, policies, w_min=w_min),
            sizes_bytes=(0, 0, 5000, 12_000, 19_000, 25_000) if "bytes" in scarce else (0,),
        ),
        changes=Changes(
            bucket_types=policies if rng.random() < 0.5 else (),
            pause_s=rng.uniform(0.5, 5.0),
        ),
        troubles=Troubles(
            at_once=rng.randint(1, 3),
            pause_s=rng.uniform(0.3, 2.0),
            lasts_s=rng.choice([rng.uniform(0.3, 4.0), rng.uniform(4.0, 15.0)]),
            kinds=kinds,
            loser=rng.choice(names) if has_losses else None,
        ),
        trouble_s=rng.uniform(10.0, 40.0),
    )


def _options(
    rng: random.Random,
    nodes: int,
    n: int,
    policies: list[str],
    *,
    w_min: int,
) -> WorldOptions:
    slow_s = rng.choice([0.0005, 0.002, 0.02])
    stragglers_s = rng.choice([1.0, 1.0, 2.0, 5.0])
    return WorldOptions(
        nodes=nodes,
        seeds=rng.randint(1, nodes),
        partitions=rng.choice([16, 16, 32]),
        commit_s=(0.0002, rng.choice([0.002, 0.02, 0.2])),
        clocks_ms=rng.choice([CLOCKS_MS, CLOCKS_MS, CLOCKS_MS, CLOCKS_FAR_MS]),
        weather=LatencyProfile(
            base_s=(0.0001, slow_s),
            jitter_s=slow_s / 2,
            spike_share=rng.choice([0.0, 0.002, 0.02]),
        ),
        cluster=ClusterConfig(
            bucket_types={
                policy: {
                    **POLICIES[policy],
                    "n_val": n,
                    **_quorums(rng, n, w_min=w_min),
                }
                for policy in policies
            },
            stragglers_s_max=stragglers_s,
        ),
        settings=NodeConfig(
            node_id=NodeId("any"),
            data_dir=Path("any"),
            replica_timeout_s=min(stragglers_s, rng.choice([0.3, 1.0, 2.0])),
            heartbeat_interval_s=rng.choice([0.5, 0.5, 1.0]),
            gossip_interval_s=rng.choice([0.5, 0.5, 2.0]),
            handoff_interval_s=rng.choice([0.5, 2.0, 10.0]),
            hint_age_s_max=rng.choice([1.0, 5.0, *[86_400.0] * 8]),
            hints_bytes_max=rng.choice([600, 3000, *[2**20] * 8]),
            read_repair=rng.random() < 0.5,
            anti_entropy_interval_s=rng.choice([1.0, 2.0, 5.0]),
            tombstone_collection=rng.random() < 0.8,
        ),
    )


def with_small_limits(options: WorldOptions, scarce: Sequence[str]) -> WorldOptions:
    """The same, but for what is scarce."""
    settings, frame_bytes_max = options.settings, options.frame_bytes_max
    if "siblings" in scarce:
        settings = replace(settings, siblings_max=4)
    if "bytes" in scarce:
        settings = replace(settings, siblings_bytes_max=SIBLINGS_BYTES_MAX)
        frame_bytes_max = SIBLINGS_BYTES_MAX + FRAME_OVERHEAD_BYTES
    if "queue" in scarce:
        settings = replace(
            settings, object_bytes_max=QUEUED_BYTES_MAX, queued_bytes_max=QUEUED_BYTES_MAX
        )
        options = replace(options, commit_s=(0.0002, 0.2))
    return replace(options, settings=settings, frame_bytes_max=frame_bytes_max)


def _quorums(rng: random.Random, n: int, *, w_min: int) -> dict[str, object]:
    """What the requests of a bucket need that name nothing; mostly any two of them share a node."""
    w = rng.randint(w_min, n)
    r = rng.choice([n + 1 - w, n + 1 - w, rng.randint(1, n)])
    return {"r": r, "w": w, "sloppy_quorum": rng.random() < 0.3}


def _mix(rng: random.Random, n: int, policies: list[str], *, w_min: int) -> Mix:
    sloppy = rng.choice([(True,), (False,), (True, False)])
    majority = n // 2 + 1
    # A few are drawn out of all, so that some worlds write with w=1 alone, or with w=n alone.
    counts = rng.sample([1, majority, majority, n], rng.randint(1, 4))
    writes = [
        WriteQuorum(
            n=n,
            w=max(w, w_min) if rng.random() < 0.8 else w,
            pw=rng.choice([0, 0, 0, 1]),
            sloppy=is_sloppy,
        )
        for w in counts
        for is_sloppy in sloppy
    ]
    reads = [
        ReadQuorum(
            n=n,
            r=r,
            pr=rng.choice([0, 0, 0, 1]),
            notfound_ok=rng.random() < 0.7,
            sloppy=is_sloppy,
        )
        for r in rng.sample([1, majority, majority, n], rng.randint(1, 4))
        for is_sloppy in sloppy
    ]
    count = rng.choice([1, 3, 6, 12, 40])
    keys = [f"{policies[number % len(policies)]}/k{number}" for number in range(count)]
    skew = rng.choice([0.0, 0.0, 1.0, 2.0])
    return Mix(
        clients=rng.randint(2, 6),
        keys=keys,
        weights=[1.0 / (rank + 1) ** skew for rank in range(len(keys))],
        pause_s=rng.uniform(0.05, 0.6),
        write_quorums=writes,
        read_quorums=reads,
        unnamed=rng.choice([0.0, 0.3, 1.0]),
        read=rng.choice([0.1, 0.3, 0.5]),
        blind=rng.choice([0.02, 0.1, 0.3]),
        delete=rng.choice([0.0, 0.1, 0.3, 0.6]),
    )


def _visits(rng: random.Random, plan: Plan) -> Visits:
    """In half of the worlds, values expire."""
    policies = [one for one in POLICIES if one != CHANGING and one in plan.options.cluster.types]
    if rng.random() < 0.5:
        return Visits()
    return Visits(
        clients=rng.randint(1, 3),
        keys=[f"{rng.choice(policies)}/s{number}" for number in range(rng.choice([1, 3, 10]))],
        pause_s=rng.uniform(0.1, 0.6),
        quorums=[
            RequestOptions(r=read.r, w=write.w, dw=1, sloppy_quorum=write.sloppy)
            for read in plan.mix.read_quorums
            for write in plan.mix.write_quorums
        ],
        ttls_s=rng.choice([(0, LONG_S, 0.05, 2), (0.05, 2, 5), (0, 0, LONG_S, LONG_S, 2)]),
    )

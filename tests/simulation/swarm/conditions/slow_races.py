"""Races conditional writes while the key's primaries are healthy, but messages are late.

winners   at most one of the writes that name the same version succeeds
progress  if none of them fails, one succeeds

A race is exempt only in the cases that the manual lists under "Conditions during failures" and
that these faults can cause: a primary lags, or a node loses both connections to a primary, or one
of them for a second.
"""

import asyncio
import math
import random
from collections import Counter
from dataclasses import dataclass
from itertools import permutations, product

from chaos.simulation.links import BandwidthLimit, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key, encode_key
from tests.simulation.support.checks import Violation
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.clients import with_bucket_types
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.simulation.swarm.conditions.races import ALWAYS_WRITABLE, RACE_TYPES
from tests.simulation.swarm.engine.result import Result

NODES = 5
NON_PRIMARY = 3
RACES = 8
DISCONNECTED_S_MAX = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Race:
    """One race and its faults. Nodes are positions in the key's preference list.

    Attributes:
        writers: the node that receives each write, and the seconds until then.
        transfer_s: how long a value occupies a link; 0 for unlimited bandwidth.
        latency_s: the one-way latency between the node `NON_PRIMARY` and `distant_nodes`.
        lead_s: how long before the race the faults begin.
    """

    writers: tuple[tuple[int, float], ...]
    bucket_type: str = ALWAYS_WRITABLE
    value_bytes: int = 10
    transfer_s: float = 0.0
    latency_s: float = 0.0
    distant_nodes: tuple[int, ...] = (0, 1, 2, 4)
    lead_s: float = 0.0
    timeout_ms: int = 7000


def draw(seed):
    """The races for a seed."""
    rng = random.Random(f"{seed}/winners")
    return [_draw_race(rng) for _ in range(RACES)]


def _draw_race(rng):
    is_limited, is_slow = rng.choice([(True, False), (False, True)] * 2 + [(True, True)])
    value_bytes = rng.choice([100_000, 300_000, 1_200_000]) if is_limited else 10
    # A short timeout lowers the silence after which a takeover is allowed, except for large values.
    timeouts_ms = [7000] if value_bytes == 100_000 else [1500, 3000, 7000, 7000]
    busiest = NON_PRIMARY if is_slow else rng.randrange(1, NODES)
    writers = [(busiest, 0.0), (busiest, rng.uniform(0, 0.2))]
    # The others arrive at about the time at which that node would take over.
    writers += [(rng.randrange(NODES), rng.uniform(0.5, 4)) for _ in range(rng.randint(1, 2))]
    return Race(
        writers=tuple(writers),
        bucket_type=rng.choice([rng.choice([*RACE_TYPES]), ALWAYS_WRITABLE]),
        value_bytes=value_bytes,
        transfer_s=rng.uniform(0.6, 1.6) if is_limited else 0.0,
        latency_s=rng.uniform(0.4, 0.7) if is_slow else 0.0,
        lead_s=rng.choice([0.0, rng.uniform(0, 4)]),
        timeout_ms=rng.choice(timeouts_ms),
    )


def run_plan(seed, races, *, keep_all=False):
    """Run and check the races, one after the other."""
    weather = LatencyProfile(spike_s=0.02)
    options = WorldOptions(nodes=NODES, partitions=8, weather=weather, keep_all=keep_all)
    return in_world(seed, with_bucket_types(options, RACE_TYPES), lambda world: _run(world, races))


async def _run(world, races):
    await world.start_all()
    violations = []
    seen = Counter()
    for number, race in enumerate(races):
        await asyncio.sleep(4)
        await world.wait_until_healthy()
        world.trace.note_readable_event(str(race))
        key = Key(race.bucket_type.encode(), b"b", b"k%d" % number)
        statuses, is_exempt = await _run_race(world, key, race)
        seen.update(f"status {status}" for status in statuses)
        seen["exempt races" if is_exempt else "checked races"] += 1
        seen["races with several winners"] += statuses.count(204) > 1
        evidence = f"{statuses} in {race}"
        if statuses.count(204) > 1 and not is_exempt:
            violations.append(Violation(rule="winners", key=key.key.decode(), text=evidence))
        if set(statuses) == {412}:
            violations.append(Violation(rule="progress", key=key.key.decode(), text=evidence))
    return Result.of(
        world,
        violations=violations,
        seen=seen + world.sum_counters(),
        troubles=len(races),
    )


async def _run_race(world, key, race):
    """Return the statuses of the writes, and whether the race is exempt."""
    primaries = world.node("n1").view.primaries(encode_key(key))
    nodes = [*primaries, *(node for node in world.names if node not in primaries)]
    ports = HttpPorts(world)
    rng = world.rng(path_of(key))

    async def create(position, delay_s):
        await asyncio.sleep(race.lead_s + delay_s)
        path = f"{path_of(key)}?timeout={race.timeout_ms}&sloppy_condition=true"
        headers = {"Content-Type": "text/plain", "If-None-Match": "*"}
        body = rng.randbytes(race.value_bytes)
        return (await ports.ask(nodes[position], "PUT", path, headers, body)).status

    _set_links(world, nodes, race)
    exemption = asyncio.create_task(_wait_for_exemption(world, primaries))
    statuses = await asyncio.gather(*(create(*writer) for writer in race.writers))
    is_exempt = exemption.done() and exemption.result()
    exemption.cancel()
    _set_links(world, nodes, Race(writers=()))
    return statuses, is_exempt


def _set_links(world, nodes, race):
    slow_pairs = [{NON_PRIMARY, position} for position in race.distant_nodes]
    bytes_per_s = race.value_bytes / race.transfer_s if race.transfer_s else math.inf
    for source, target in permutations(range(NODES), 2):
        link = world.network.link(nodes[source], nodes[target])
        link.base_s = 0.001 + (race.latency_s if {source, target} in slow_pairs else 0.0)
        link.bottleneck = link.bottleneck or BandwidthLimit(world.loop, bytes_per_s)
        link.bottleneck.bytes_per_s = bytes_per_s


async def _wait_for_exemption(world, primaries):
    connected_at_s = {}
    while True:
        now_s = world.loop.time()
        for node, primary in product(world.names, primaries):
            view = world.node(node).view
            if primary in view.lagging:
                return True
            if primary in view.reachable:
                connected_at_s[node, primary] = now_s
                continue
            is_mutual = node not in world.node(primary).view.reachable
            if is_mutual or now_s - connected_at_s.get((node, primary), 0.0) >= DISCONNECTED_S_MAX:
                return True
        await asyncio.sleep(0.02)

"""What a request costs a cluster, in counts that are the same on every machine.

A round trip between nodes takes 1 ms here and a flush 2 ms, so `ms` tells how many lie in series.
`calls` counts the store's Python functions, without comprehensions, which Python 3.12 inlines.
After an intended change, run `python -m tests.simulation.requests.test_costs --write`.
"""

import asyncio
import json
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

import dynamo
from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorums.quorum import WriteQuorum
from tests.benchmarks.simulated_scaling import count_work
from tests.simulation.support import lasting_faults
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.redis_clients import Error
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.support.sockets import HttpSocket, RedisSocket

pytestmark = [pytest.mark.simulation]

RECORD = Path(__file__).with_name("costs.json")
TOLERANCE = 0.03
# Just under 1 ms, because a reply must not tie with the timer that hedges its read.
STILL = LatencyProfile(base_s=(0.000499, 0.000499), jitter_s=0, spike_share=0, split_share=0)
OPTIONS = WorldOptions(commit_s=(0.002, 0.002), weather=STILL)
TEXT = "x" * 100
LIMITER = "local n = redis.call('incr', KEYS[1]) redis.call('expire', KEYS[1], 60) return n"
BACKLOG = [("RPUSH", "k", *[TEXT] * 250)] * 4
SCORES = [word for n in range(3000) for word in (str(n * 7919 % 10**6), f"p{n}")]
BOARD = [("ZADD", "k", *SCORES[at : at + 2000]) for at in range(0, len(SCORES), 2000)]

SPREAD = {
    "http_get": lambda n: [("/GET", f"k{n}", "")],
    "http_put": lambda n: [("/PUT", f"k{n}", TEXT)],
    "get": lambda n: [("GET", f"k{n}")],
    "set": lambda n: [("SET", f"k{n}", TEXT)],
    "incr": lambda n: [("INCR", f"k{n}")],
    "hset": lambda n: [("HSET", f"k{n}", "f", TEXT)],
}
# Workloads with these prefixes run in a lasting state, and the others on three healthy nodes.
STATES = {
    "3down": (3, lasting_faults.down),
    "5healthy": (5, lasting_faults.healthy),
    "5down": (5, lasting_faults.down),
    "5lagging": (5, lasting_faults.lagging),
    "5partitioned": (5, lasting_faults.partitioned),
    "5onset": (5, lasting_faults.future_majority),  # the partition begins with the measurement
    "5moving": (4, lasting_faults.moving),
}
DEGRADED = {
    f"{state}_{name}": (32, SPREAD[name])
    for state in STATES
    for name in ("http_get", "http_put", "incr")
    # INCR needs a majority of the key's primaries.
    if name != "incr" or state not in ("5partitioned", "5onset")
}
# The number of clients, the pipeline of turn n, and the commands that come first.
WORKLOADS = {
    "idle": (0, None),
    **{f"one_{name}": (1, turn) for name, turn in SPREAD.items()},
    **{f"spread_{name}": (32, turn) for name, turn in SPREAD.items()},
    "cold_set": (32, SPREAD["set"]),  # the store is larger than the page cache
    "hot_counter": (32, lambda _: [("INCR", "k")]),
    "hot_limit": (32, lambda _: [("EVAL", LIMITER, "1", "k")]),
    "hot_backlog": (32, lambda n: [("LPOP", "k") if n % 2 else ("RPUSH", "k", TEXT)], *BACKLOG),
    "hot_leaderboard": (32, lambda n: [("ZINCRBY", "k", "5", f"p{n * 31 % 3000}")], *BOARD),
    "pipeline_limit": (1, lambda n: [("INCR", f"k{n}"), ("EXPIRE", f"k{n}", "60")]),
    "pipeline_counter": (1, lambda _: [("INCR", "k")] * 32),
    "pipeline_backlog": (1, lambda _: [("RPUSH", "k", TEXT), ("LPOP", "k")] * 16, *BACKLOG),
    **DEGRADED,
}


def _state_of(name):
    return STATES.get(name.partition("_")[0], (3, lasting_faults.healthy))


def _running(world):
    return [machine for machine in world.machines.values() if machine.node]


def _totals(world):
    counts = Counter()
    for machine in _running(world):
        server, (flushes, _, stored_bytes) = machine.node.links.server, machine.engine.commit_counts
        tasks = machine.node.coordinator.batcher.tasks_started
        counts.update(requests=server.requests_in, wire_bytes=server.bytes_in + server.bytes_out)
        counts.update(flushes=flushes, log_bytes=stored_bytes, tasks=tasks)
    return counts


async def _measure(world, name, calls):
    clients, turn, *first = WORKLOADS[name]
    turns = 128 if clients > 1 else 6 if turn and len(turn(0)) > 2 else 48
    await world.start_all()
    await asyncio.sleep(1)
    nodes = await _state_of(name)[1](world)
    kind, waits_s = HttpSocket if "http" in name else RedisSocket, []
    sockets = [kind(world, nodes[at % len(nodes)]) for at in range(max(clients, 3))]

    async def client(at, turn):
        for n in range(at, turns, clients):
            began_s = world.loop.time()
            replies = await sockets[n % len(sockets)].pipeline(*turn(n))
            assert not any(isinstance(one, Error) for one in replies), replies
            waits_s.append(world.loop.time() - began_s)

    async def run(turn):
        waits_s.clear()
        await asyncio.gather(*(client(at, turn) for at in range(clients)))
        await asyncio.sleep(10 if not clients else 0.8 if "lagging" in name else 0.025)

    def count(frame, event, _argument):
        if event == "call":
            calls[frame.f_code] += 1

    for command in first:
        await sockets[0].ask(*command)
    if name.endswith("get"):
        await run(SPREAD["http_put" if "http" in name else "set"])
    await run(turn)  # begins the terms, and fills the caches
    for machine in _running(world):
        machine.engine.cache.evict_all()
    if "onset" in name:
        split(world, world.names[:2], world.names[2:], Cut.STALL)
    before = _totals(world)
    sys.setprofile(count)
    try:
        await run(turn)
    finally:
        sys.setprofile(None)
    (counts := _totals(world)).subtract(before)
    for code in [*calls]:
        if not code.co_filename.startswith(dynamo.__path__[0]) or code.co_name.endswith("comp>"):
            del calls[code]
    commands = turns * len(turn(0)) if clients else 10  # `idle` is counted for a second
    each = {what: n / commands for what, n in {"calls": calls.total(), **counts}.items()}
    return {what: round(n, 2) for what, n in (each | {"ms": 1000 * sum(waits_s) / turns}).items()}


def costs_of(name, calls):
    """The counts for one command. `calls` gets those of each function."""
    options = replace(OPTIONS, read_s=(0.0001, 0.0001)) if "cold" in name else OPTIONS
    options = replace(options, nodes=_state_of(name)[0])
    return in_world(0, options, lambda world: _measure(world, name, calls))


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.slow if name in DEGRADED else ()) for name in WORKLOADS],
)
def test_request_costs_match_recorded_baseline(name):
    """A gain fails too until it is recorded, so that it cannot be lost unseen."""
    recorded = json.loads(RECORD.read_text())[name]
    assert costs_of(name, Counter()) == pytest.approx(recorded, rel=TOLERANCE, abs=0.05)


@pytest.mark.parametrize("name", ["spread_http_get", "spread_http_put"])
def test_large_object_adds_only_a_lookup_to_requests_for_small_keys(name, monkeypatch):
    usual_calls = costs_of(name, Counter())["calls"]

    async def with_large_object(world):
        await put(world, "n1", key_of("large"), "x", WriteQuorum(n=3, w=3), bytes_min=2**19)
        return await lasting_faults.healthy(world)

    monkeypatch.setitem(STATES, "spread", (3, with_large_object))
    # Each request must still find out that its own key is small, to reserve no memory for it.
    assert costs_of(name, Counter())["calls"] <= usual_calls + 8


def test_incr_after_idle_period_needs_no_extra_flushes():
    async def flushes(world):
        await world.start_all()
        socket = RedisSocket(world, "n1")
        await socket.ask("INCR", "k")
        await asyncio.sleep(25)
        before = _totals(world)
        await socket.ask("INCR", "k")
        await asyncio.sleep(0.025)
        return (_totals(world) - before)["flushes"]

    assert in_world(0, OPTIONS, flushes) == 3


def test_cost_of_delete_does_not_grow_with_cluster_size():
    async def fewest_calls(world):
        await world.start_all()
        await asyncio.sleep(1)
        primary = world.node("n1").view.primaries(encode_key(Key(b"default", b"b", b"k")))[0]
        delete = partial(HttpSocket(world, primary).ask, "/DELETE", "k", "")
        return min([(await count_work(world, delete))[0] for _ in range(5)])

    small, large = (in_world(0, replace(OPTIONS, nodes=n), fewest_calls) for n in (3, 8))
    assert large == small


if __name__ == "__main__":
    wanted = tuple(word for word in sys.argv[1:] if word != "--write") or ""
    names = [name for name in WORKLOADS if name.startswith(wanted)]
    lines = ",\n".join(f'"{name}": {json.dumps(costs_of(name, Counter()))}' for name in names)
    sys.stdout.write(f"{lines}\n")
    if sys.argv[1:] == ["--write"]:
        RECORD.write_text(f"{{\n{lines}\n}}\n")

"""Once a read has returned a write, the reads after it observe all writes that preceded that one.

A writer counts upwards in several keys, one key after the other. Readers fetch random keys in
pipelines, and no later reply may show an earlier step of the writer than an earlier reply has.
"""

import asyncio
from collections import Counter
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.api.read_order import ReadRounds
from dynamo.features.redis.server.session import BATCH_MAX
from dynamo.node.requests.reads.finality import Finality
from dynamo.node.updates.linearizable_reads import LinearizableReads
from tests.planted import ordering_bugs
from tests.simulation.support.redis_clients import Error, RedisConnection, redis
from tests.simulation.support.redis_scenarios import THREE, story
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

OPTIONS = replace(
    THREE, nodes=5, clocks_ms=300, weather=LatencyProfile(spike_share=0.05, spike_s=0.05)
)
KEYS = [f"k{number}" for number in range(4)]
CYCLES = 12
SEEDS_MAX = 10


def steps_of(style):
    """The writer's commands, each with the values that it leaves in the keys that it changes."""
    if style == "count":
        return [
            (f"INCR {key}" if cycle % 3 else f"SET {key} {cycle + 1}", {key: str(cycle + 1)})
            for cycle in range(CYCLES)
            for key in KEYS
        ]
    steps = []
    for cycle in range(CYCLES):
        steps += [(f"SET {key} {cycle}", {key: str(cycle)}) for key in KEYS]
        if style == "flush":
            steps.append(("FLUSHDB", dict.fromkeys(KEYS)))
        else:
            steps += [(f"DEL {key}", {key: None}) for key in KEYS]
    return steps


def is_in_order(states, keys, values):
    """Whether the values can be read from the successive `states` without going back."""
    at = 0
    for key, value in zip(keys, values, strict=True):
        while at < len(states) and states[at][key] != value:
            at += 1
    return at < len(states)


def reads_out_of_order(seed, style):
    violations = []

    async def scenario(world):
        await world.start_all()
        states = [dict.fromkeys(KEYS)]
        rng = world.rng("read order")
        judged = 0

        async def write():
            for command, changed in steps_of(style):
                states.append(states[-1] | changed)
                [reply] = await RedisConnection(world, rng.choice(world.names)).ask(command)
                assert not isinstance(reply, Error), reply

        async def read(node):
            nonlocal judged
            connection = RedisConnection(world, node)
            while not writer.done():
                first = max(len(states) - 2, 0)
                keys = rng.choices(KEYS, k=5)
                if rng.random() < 0.5:
                    values = await connection.ask(*[f"GET {key}" for key in keys])
                else:
                    [values] = await connection.ask(("MGET", *keys))
                judged += 1
                if not is_in_order(states[first:], keys, values):
                    violations.append((node, keys, values))

        writer = asyncio.create_task(write())
        await asyncio.gather(writer, *map(read, rng.sample(world.names, k=3)))
        assert judged > CYCLES

    in_world(seed, OPTIONS, scenario)
    return violations


@pytest.mark.parametrize("style", ["count", "delete", "flush"])
@pytest.mark.parametrize("seed", range(2))
def test_pipelined_reads_observe_writes_in_order(seed, style):
    assert not reads_out_of_order(seed, style)


@pytest.mark.parametrize(
    ("bug", "style"),
    [
        (ordering_bugs.reads_are_never_repeated, "count"),
        (ordering_bugs.repeated_reads_are_trusted, "count"),
    ],
    ids=lambda value: getattr(value, "__name__", value),
)
def test_planted_bug_reorders_reads(bug, style):
    with bug():
        assert any(reads_out_of_order(seed, style) for seed in range(SEEDS_MAX))


@pytest.fixture
def read_keys(monkeypatch):
    """The keys of all reads that were part of a round."""
    keys = []
    record_result = ReadRounds.record_result

    def counted(rounds, request, *rest):
        keys.append(request.key.key.decode())
        record_result(rounds, request, *rest)

    monkeypatch.setattr(ReadRounds, "record_result", counted)
    return keys


@pytest.mark.parametrize("uses_coordinator", [False, True])
def test_only_reads_after_a_recent_write_are_repeated(uses_coordinator, read_keys, monkeypatch):
    if uses_coordinator:
        monkeypatch.setattr(
            LinearizableReads, "finality_of", lambda *_arguments: Finality.NEEDS_COORDINATOR
        )

    @story()
    async def _(world, first, second, _third):
        large = ("SADD", "large", *map(str, range(2000)))
        await redis(world, first, large, "INCR old", "INCR gone", "DEL gone")
        await asyncio.sleep(1)
        await redis(world, first, "INCR new", "INCR newer")
        reads = ["SCARD large", "GET gone", "GET none", "GET new", "GET newer", "GET old"]
        assert await redis(world, second, *reads) == [2000, None, None, "1", "1", "1"]

    assert Counter(read_keys) == {"large": 1, "gone": 1, "none": 1, "new": 1, "newer": 2, "old": 2}


def test_keys_that_always_change_cannot_starve_a_pipeline(monkeypatch):
    reads = []
    monkeypatch.setattr(ReadRounds, "record_result", lambda *arguments: reads.append(arguments))

    @story()
    async def _(world, first, *_others):
        assert await redis(world, first, *[f"GET {number}" for number in range(40)]) == [None] * 40

    assert len(reads) <= 4 * 40


def test_timeout_of_repeated_reads_names_the_remedy(monkeypatch):
    monkeypatch.setattr(ReadRounds, "record_result", lambda *_arguments: None)

    @story(replace(THREE, weather=LatencyProfile(base_s=(0.08, 0.08), spike_share=0)))
    async def _(world, first, *_others):
        *_, reply = await redis(world, first, *[f"GET {number}" for number in range(BATCH_MAX)])
        assert reply.startswith("TRYAGAIN")
        assert "independent_keys" in reply


def test_key_that_a_pipeline_names_twice_is_read_again_after_a_recent_write(read_keys):
    @story()
    async def _(world, first, *_others):
        await redis(world, first, "SET a 1")
        await asyncio.sleep(1)
        await redis(world, first, "SET b 2")
        assert await redis(world, first, "GET a", "GET b", "GET a") == ["1", "2", "1"]

    assert Counter(read_keys) == {"a": 2, "b": 1}


def test_independent_keys_are_read_once(read_keys):
    @story()
    async def _(world, first, *_others):
        independent = {"independent_keys": True}
        await world.call(
            first, lambda node: node.bucket_properties.change(DATABASES[0], independent)
        )
        assert await redis(world, first, "SET a 1", "MGET a b") == ["OK", ["1", None]]

    assert not read_keys

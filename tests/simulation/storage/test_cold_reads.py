"""Uncached objects are read off the event loop, with the same guarantees as cached ones."""

import asyncio
from dataclasses import replace
from functools import partial
from itertools import chain

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.chunks.cache import ChunkCache
from dynamo.storage.memory_engine import MemoryEngine
from dynamo.storage.tables import Table
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.chunks import small_chunks
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.plans import draw
from tests.simulation.swarm.cluster.profile import run_plan
from tests.unit.storage.samples import objects_read_on_loop

pytestmark = pytest.mark.simulation

KEY = key_of("k")
READ, WRITE = ReadQuorum(n=3, r=2), WriteQuorum(n=3, w=3)
READ_S = 0.1
COLD = WorldOptions(read_s=(READ_S, READ_S))


def watched(world):
    return [objects_read_on_loop(machine.engine) for machine in world.machines.values()]


def large_reads(world, takes_s):
    """The nodes that read a large object from now on. That takes so long, and a page 1 ms."""
    readers = []

    def delayed(name, read):
        return lambda *asked: (readers.append(name), world.loop.call_later(takes_s, read, *asked))

    for name, machine in world.machines.items():
        machine.engine.cache.evict_all()
        machine.engine.read = delayed(name, machine.engine.read)
        machine.engine.read_s = lambda: 0.001
    return readers


@pytest.mark.parametrize("size_bytes", [1, LARGE_STATE_BYTES_MIN, 2**21])
@pytest.mark.parametrize("at", ["n1", "n2", "n3", "n4"])
def test_cold_read_and_overwrite_do_not_block_event_loop(at, size_bytes):
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)  # a new cluster reads all its objects once, to index them
        await put(world, "n1", KEY, "old", WRITE, bytes_min=size_bytes)
        on_loop = watched(world)
        seen = seen_in(await get(world, at, KEY, READ))
        await put(world, at, KEY, "new", WRITE, context=seen.context)
        assert (seen.values, on_loop) == ({"old"}, [[], [], [], []])
        assert seen_in(await get(world, at, KEY, READ)).values == {"new"}

    in_world(1, replace(COLD, nodes=4), scenario)


def test_write_fetches_hints_although_a_read_has_just_fetched_its_key():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "old", WRITE)
        world.crash("n3")
        await asyncio.sleep(3)
        for name in "abcdefgh":  # some of these leave a hint on n1
            await put(world, "n1", key_of(name), "hinted", WriteQuorum(n=3, w=2))
        await asyncio.sleep(1)
        fetcher = world.node("n1").stores.objects.fetcher
        key = encode_key(KEY)
        needed = asyncio.Queue()

        async def fetch_for_read(_node):
            until_s = world.loop.time() + 1
            fetcher.fetch([key], until_s, lambda _: needed.put_nowait(fetcher.keys_to_fetch([key])))

        await world.call("n1", fetch_for_read)
        assert await needed.get() == {key}

    in_world(1, COLD, scenario)


@pytest.mark.parametrize("at", ["n1", "n2", "n3", "n4"])
def test_large_cold_read_may_exceed_replica_timeout(at):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", WRITE, bytes_min=2**21)
        large_reads(world, COLD.settings.replica_timeout_s + 0.1)
        quorum = ReadQuorum(n=3, r=2, sloppy=False)
        assert seen_in(await get(world, at, KEY, quorum)).values == {"x"}

    in_world(1, replace(COLD, nodes=4), scenario)


def test_only_one_replica_reads_a_large_value():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", WRITE, bytes_min=LARGE_STATE_BYTES_MIN)
        reads = large_reads(world, READ_S)
        await get(world, "n2", KEY, ReadQuorum(n=3, r=3))
        assert reads == ["n2"]

    in_world(1, COLD, scenario)


def test_batch_reads_cold_keys_concurrently():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", WRITE)  # an empty table has no pages
        on_loop, began_s = watched(world), world.loop.time()
        keys = [key_of(f"k{number}") for number in range(50)]

        async def write_and_read(node):
            at, value = node.coordinator, Value(body=b"x")
            await asyncio.gather(
                *(
                    at.put(key, value, None, WRITE, Conflicts.SIBLINGS, RequestScope(10))
                    for key in keys
                )
            )
            return await asyncio.gather(*(at.get(key, READ, RequestScope(10)) for key in keys))

        found = await world.call("n1", write_and_read)
        assert [seen_in(state).values for state in found] == [{"x"}] * len(keys)
        assert on_loop == [[], [], []]
        assert world.loop.time() - began_s < 5 * READ_S

    in_world(1, COLD, scenario)


def test_cached_key_does_not_wait_for_cold_keys_in_batch():
    async def scenario(world):
        await world.start_all()
        keys = [key_of(f"k{number}") for number in range(20)]
        for key in keys:
            await put(world, "n1", key, "x", WRITE)
        watched(world)
        await get(world, "n1", keys[0], ReadQuorum(n=3, r=3))

        async def took_s(node, key):
            began_s = world.loop.time()
            await node.coordinator.get(key, READ, RequestScope(10))
            return world.loop.time() - began_s

        async def read_all(node):
            return await asyncio.gather(*(took_s(node, key) for key in keys))

        cached_s, *cold_s = await world.call("n1", read_all)
        assert cached_s < READ_S / 2 < min(cold_s)
        assert max(cold_s) < 3 * READ_S
        assert not world.stalls.broken_rules()

    in_world(1, COLD, scenario)


def p99s_of_a_cached_key_s():
    """Beside a cached key, and beside cold keys of 1 ms a page. No read may block an event loop."""

    async def scenario(world):
        await world.start_all()
        keys = [key_of(f"k{number}") for number in range(200)]
        await asyncio.gather(*(put(world, "n1", key, "x", WRITE) for key in (KEY, *keys)))
        await asyncio.sleep(1)
        await get(world, "n1", KEY, ReadQuorum(n=3, r=3))

        async def p99_s(node, others):
            waits_s = []
            for other in others:
                beside = asyncio.ensure_future(node.coordinator.get(other, READ, RequestScope(10)))
                began_s = world.loop.time()
                await asyncio.ensure_future(node.coordinator.get(KEY, READ, RequestScope(10)))
                waits_s.append(world.loop.time() - began_s)
                await beside
            return sorted(waits_s)[len(waits_s) * 99 // 100]

        loads = [KEY] * len(keys), keys
        found = [await world.call("n1", partial(p99_s, others=others)) for others in loads]
        assert not world.stalls.broken_rules()
        return found

    still = LatencyProfile(base_s=(0.0001, 0.0001), jitter_s=0, spike_share=0, split_share=0)
    return in_world(1, WorldOptions(read_s=(0.001, 0.001), weather=still), scenario)


def test_cold_reads_do_not_double_the_latency_of_a_cached_key():
    alone_s, beside_cold_s = p99s_of_a_cached_key_s()
    assert beside_cold_s <= 2 * alone_s


def test_single_node_does_not_count_rows_in_objects_table(monkeypatch):
    """A count looks up every key of the log, and from then on every key that is written."""
    counted, count = set(), MemoryEngine.count
    monkeypatch.setattr(
        MemoryEngine, "count", lambda engine, table: counted.add(table) or count(engine, table)
    )

    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", WriteQuorum(n=1, w=1))

    in_world(1, replace(COLD, nodes=1), scenario)
    assert Table.OBJECTS not in counted


def test_read_succeeds_despite_hung_local_disk():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", WRITE)
        world.machines["n1"].engine.read_s = lambda: 20.0
        world.machines["n1"].engine.cache.evict_all()
        state = await get(world, "n1", KEY, ReadQuorum(n=3, r=2))
        assert seen_in(state).values == {"x"}

    in_world(1, COLD, scenario)


def test_write_expired_during_disk_read_is_not_stored():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", key_of("other"), "x", WRITE)  # an empty table has no pages
        world.machines["n2"].engine.read_s = lambda: 3.0
        world.machines["n2"].engine.cache.evict_all()
        with pytest.raises(DynamoError):
            await put(world, "n1", KEY, "x", WRITE)
        world.crash("n1")
        world.crash("n3")
        await asyncio.sleep(5)
        assert world.machines["n2"].disk.count(Table.OBJECTS) == 1

    in_world(1, COLD, scenario)


def test_batch_for_a_nearly_full_disk_fetches_the_chunks_of_all_its_keys():
    async def scenario(world):
        await world.start_all()
        names = [f"set{number}" for number in range(8)]
        await redis(world, "n1", *(("SADD", name, *map(str, range(40))) for name in names))
        await asyncio.sleep(1)
        await world.stop("n3")  # this empties its cache of chunks
        disk = world.machines["n3"].disk
        disk.bytes_max = disk.held_bytes + 2**20
        await world.start_all()
        assert not world.node("n3").stores.objects.has_free_space
        await asyncio.gather(*(redis(world, "n1", f"SADD {name} new") for name in names))
        await asyncio.sleep(1)
        assert not world.stalls.broken_rules()

    with small_chunks(24):
        in_world(1, replace(COLD, partitions=8, read_s=(0.001, 0.001)), scenario)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(40))
def test_invariants_hold_in_swarm_with_cold_stores(seed):
    plan = draw(seed)
    result = run_plan(seed, replace(plan, options=replace(plan.options, read_s=(0.0001, 0.05))))
    assert not [str(violation) for violation in result.violations], result.trace


FIELDS = [f"f{number}" for number in range(12_000)]
SOME_FIELDS = FIELDS[::40]


@pytest.mark.parametrize(
    "command",
    [
        ["HMGET", "k", *SOME_FIELDS],
        ["HSET", "k", *(word for field in SOME_FIELDS for word in (field, "new"))],
        pytest.param(["HDEL", "k", *SOME_FIELDS[:100]], marks=pytest.mark.thorough),
        pytest.param(["ZPOPMIN", "k", "300"], marks=pytest.mark.thorough),
    ],
    ids=lambda command: command[0],
)
def test_large_collection_chunks_are_read_concurrently(command):
    page_s = 0.002

    async def scenario(world):
        await world.start_all()
        for start in range(0, len(FIELDS), 1000):
            pairs = [(str(at), FIELDS[at]) for at in range(start, start + 1000)]
            words = chain(*pairs) if command[0] == "ZPOPMIN" else chain(*map(reversed, pairs))
            await redis(world, "n1", ["ZADD" if command[0] == "ZPOPMIN" else "HSET", "k", *words])
        await asyncio.sleep(10)
        for name, machine in world.machines.items():
            machine.engine.set_cold(True)
            machine.engine.read_s = lambda: page_s
            machine.engine.cache.evict_all()
            vars(world.node(name).stores.objects.chunks.cache).update(vars(ChunkCache()))
        began_s = world.loop.time()
        [reply] = await redis(world, "n1", command)
        assert not isinstance(reply, str), reply
        assert world.loop.time() - began_s < 150 * page_s
        assert not world.stalls.broken_rules()

    in_world(1, WorldOptions(), scenario)

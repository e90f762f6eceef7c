"""A restore merges the dumped and the live key, or keeps the live key and reports a conflict."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.property_settings import DATABASES
from dynamo.core.ids import Bucket, Key
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import RestorePageRequest
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.one_object import bodies, context_in, read, remove, write
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.restoring import take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

HERE = WorldOptions(nodes=3, partitions=2)
THERE = replace(HERE, cluster=ClusterConfig(name="other"))

BOARD = "ZADD k " + " ".join(f"100 p{at}" for at in range(400))
JOBS = "RPUSH k " + " ".join(f"j{at}" for at in range(400))


def run(scenario, options=HERE, seed=1):
    async def started(world):
        await world.start_all()
        return await scenario(world)

    return in_world(seed, options, started)


def dumps_after(*commands):
    """The dump of another cluster after each command."""

    async def scenario(world):
        await asyncio.sleep(1)
        return [await redis(world, "n1", one) and await take_dump(world) for one in commands]

    return run(scenario, THERE, seed=0)


async def restore(world, dump, **how):
    [page] = [page for page in dump[1] if page.keys]
    given = RestorePageRequest(dump[0].origin, page.keys, page.states, pieces=page.pieces, **how)
    [outcome] = await world.ask("n2", lambda api: api.installed[DumpService].restore_page(given))
    return outcome


@pytest.mark.parametrize(
    ("old", "new", "outcome", "read", "shown"),
    [
        ("RPUSH k a b", "RPUSH k x", "conflict", "LRANGE k 0 -1", ["x"]),
        (JOBS, "RPUSH k x", "conflict", "LLEN k", 1),
        (BOARD, "ZADD k 1 p399", "conflict", "ZSCORE k p399", "1"),
        (BOARD, "ZADD k 1 alice", "restored", "ZCARD k", 401),
        ("ZADD k 1 alice", BOARD, "restored", "ZCARD k", 401),
    ],
    ids=lambda one: f"{one!s:.12}",
)
def test_restore_merges_existing_key_or_reports_conflict(old, new, outcome, read, shown):
    [dump] = dumps_after(old)

    async def scenario(world):
        await redis(world, "n1", new)
        assert await restore(world, dump) == outcome
        assert await redis(world, "n3", read) == [shown]
        if outcome == "conflict":
            assert await restore(world, dump, replace=True) == "restored"
            assert await redis(world, "n3", read) != [shown]
        assert await restore(world, dump, undelete=True) == "kept"

    run(scenario)


@pytest.mark.parametrize("old", ["RPUSH k a b", JOBS], ids=["small", "large"])
def test_restore_reports_conflict_for_drained_queue(old):
    [dump] = dumps_after(old)

    async def scenario(world):
        await redis(world, "n1", "RPUSH k x", "LPOP k")
        assert await restore(world, dump) == "conflict"
        assert await restore(world, dump, replace=True) == "restored"
        assert await redis(world, "n3", "LLEN k", "DEL k") == [len(old.split()) - 2, 1]
        assert await restore(world, dump, replace=True) == "deleted"

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("properties", [{"r": 2}, {"r": 1}], ids=["ordered", "merged"])
def test_restore_merges_large_key_when_primary_missed_chunks(properties):
    [(header, pages)] = dumps_after(BOARD)
    [page] = [page for page in pages if page.keys]

    async def scenario(world):
        await world.call("n1", lambda node: node.bucket_properties.change(DATABASES[0], properties))
        await redis(world, "n1", BOARD.replace("p", "q"))
        first, other, _ = world.node("n1").view.primaries(page.keys[0])
        world.crash(first)
        chunks = RestorePageRequest(header.origin, [], [], pieces=page.pieces)
        await world.ask(other, lambda api: api.installed[DumpService].restore_page(chunks))
        await world.start(first)
        await asyncio.sleep(3)
        head = RestorePageRequest(header.origin, page.keys, page.states)
        for outcome in ("restored", "kept"):
            assert await world.ask(
                first, lambda api: api.installed[DumpService].restore_page(head)
            ) == [outcome]
            assert await redis(world, first, "ZADD k 1 p0", "ZCARD k") == [0, 800]

    run(scenario)


@pytest.mark.parametrize("mistake", ["FLUSHDB", "DEL k"])
def test_restore_reports_conflict_for_recreated_key(mistake):
    async def scenario(world):
        await redis(world, "n1", BOARD)
        dump = await take_dump(world)
        await redis(world, "n1", mistake, "ZADD k 1 alice")
        assert await restore(world, dump, undelete=True) == "conflict"
        assert await redis(world, "n1", "RENAME k aside") == ["OK"]
        assert await restore(world, dump, undelete=True) == "restored"
        assert await redis(world, "n3", "ZREM k p0", "ZCARD k") == [1, 399]
        assert await restore(world, dump, undelete=True) == "kept"

    run(scenario)


def test_newer_dump_replaces_list_only_if_unmodified():
    monday, tuesday, friday = dumps_after("RPUSH k a", "RPUSH k b", "RPUSH k c")

    async def scenario(world):
        outcomes = [await restore(world, one) for one in (monday, tuesday, monday)]
        assert outcomes == ["restored", "restored", "kept"]
        await redis(world, "n1", "RPUSH k x")
        assert await restore(world, friday) == "conflict"
        assert await redis(world, "n1", "LPOP k 9", "RPUSH k y") == [["a", "b", "x"], 1]
        assert await restore(world, tuesday) == "deleted"

    run(scenario)


@pytest.mark.slow
def test_concurrent_push_and_restore_are_serialized():
    [dump], found = dumps_after("RPUSH k a b"), set()

    async def scenario(world):
        for delay_ms in range(-4, 16):
            await redis(world, "n1", "FLUSHDB", "LPOP k")
            outcome, _ = await asyncio.gather(
                after(-delay_ms, restore(world, dump)),
                after(delay_ms, redis(world, "n3", "RPUSH k x")),
            )
            found.add((outcome, "".join(*await redis(world, "n1", "LRANGE k 0 -1"))))

    async def after(delay_ms, work):
        await asyncio.sleep(delay_ms / 1000)
        return await work

    run(scenario)
    assert found == {("conflict", "x"), ("restored", "abx")}


@pytest.mark.parametrize("mistake", ["flush", "delete"])
@pytest.mark.parametrize("properties", [{"consistent": True}, {"allow_mult": False}, {}], ids=str)
def test_newer_dump_is_restored_after_an_older_one(properties, mistake):
    key = Key(b"t", b"b", b"k")

    async def scenario(world):
        dumps, context = [], None
        for day in (b"monday", b"tuesday"):
            await write(world, "n1", key, day, context=context)
            context = context_in(await read(world, "n1", key))
            dumps.append(await take_dump(world))
        if mistake == "flush":
            await world.ask("n1", lambda api: api.buckets.flush(Bucket(b"t", b"b")))
        else:
            await remove(world, "n1", key, context=context)
        outcomes = [await restore(world, one, undelete=True, replace=True) for one in dumps * 2]
        assert outcomes == ["restored", "restored", "kept", "kept"]
        assert b"tuesday" in bodies(await read(world, "n3", key))

    run(scenario, replace(HERE, cluster=ClusterConfig(bucket_types={"t": properties})))

"""Features that need ordered commands: WATCH, SET IFEQ, floats and linearizable reads."""

import asyncio

import pytest
from redis.asyncio import Redis

from dynamo.core.ids import Bucket
from dynamo.errors import BadRequest
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.api.operations import TRANSACTION_KEYS_MAX
from tests.support.redis_client import front_end

LOOSE = {"sloppy_quorum": True}


async def executed(client, *commands):
    return (await client.pipeline(("MULTI",), *commands, ("EXEC",)))[-1]


@pytest.mark.parametrize(
    ("between", "runs"),
    [
        ([], True),
        ([("GET", "k"), ("SET", "k", 2, "NX"), ("PERSIST", "k"), ("SET", "other", 1)], True),
        ([("SET", "k", 1)], False),
        ([("INCR", "k"), ("DECR", "k")], False),
        ([("EXPIRE", "k", 100)], False),
        ([("DEL", "k")], False),
        ([("FLUSHDB",)], False),
    ],
)
async def test_exec_runs_only_if_watched_key_is_unchanged(between, runs):
    async with front_end() as at, at.another() as other:
        await at.client.pipeline(("SET", "k", 1), ("WATCH", "k"))
        await other.pipeline(*between)
        assert await executed(at.client, ("APPEND", "k", "x")) == ([2] if runs else None)
        assert (await other.ask("GET", "k") == b"1x") is runs
        assert await executed(at.client, ("DEL", "nothing")) == [0], "the WATCH has ended"


async def test_watch_detects_create_then_delete():
    async with front_end() as at:
        await at.client.pipeline(("WATCH", "k"), ("DEL", "k"))
        assert await executed(at.client) == []
        await at.client.pipeline(("WATCH", "k"), ("SET", "k", 1), ("DEL", "k"), ("WATCH", "k"))
        assert await executed(at.client) is None


@pytest.mark.parametrize("ending", [["UNWATCH"], ["RESET"], ["MULTI", "DISCARD"]])
async def test_watch_can_be_cancelled(ending):
    async with front_end() as at:
        await at.client.pipeline(("WATCH", "k"), ("SET", "k", 1), *zip(ending))
        assert await executed(at.client, ("INCR", "k")) == [2]


@pytest.mark.parametrize("watches", [[["k", "b"]], [["k"], ["b"]], [["b"]]])
@pytest.mark.parametrize("changed", ["b", "other"])
async def test_exec_checks_every_watched_key(watches, changed):
    async with front_end() as at:
        await at.client.pipeline(*(("WATCH", *keys) for keys in watches), ("SET", changed, 1))
        runs = changed != "b"
        assert await executed(at.client, ("INCR", "k")) == ([1] if runs else None)
        assert await at.client.ask("EXISTS", "k") == int(runs)


async def test_multi_after_failed_watch_has_no_effect():
    async with front_end() as at:
        assert (
            await at.client.ask("WATCH", *range(TRANSACTION_KEYS_MAX + 1))
        ).code == "UNSUPPORTED"
        assert (await executed(at.client, ("INCR", "k"))).startswith("EXECABORT")
        assert await at.client.ask("EXISTS", "k") == 0


async def test_concurrent_redis_py_transactions_lose_no_updates():
    async def double(pipe):
        number = int(await pipe.get("k"))
        pipe.multi()
        pipe.set("k", 2 * number)

    async with front_end() as at, Redis(port=at.server.port) as client:
        await client.set("k", 1)
        await asyncio.gather(*(client.transaction(double, "k") for _ in range(6)))
        assert await client.get("k") == b"64"


async def test_set_ifeq_replaces_only_matching_value():
    async with front_end() as at:
        ask = at.client.ask
        assert await ask("SET", "k", "a", "IFEQ", "") is None
        await ask("SET", "k", "a")
        assert await ask("SET", "k", "b", "IFEQ", "x", "GET") == b"a"
        assert await ask("SET", "k", "c", "IFEQ", "a", "EX", 50, "GET") == b"a"
        assert [await ask("GET", "k"), await ask("TTL", "k") > 0] == [b"c", True]
        assert (await ask("SET", "k", "d", "IFEQ", "c", "NX")).startswith("ERR syntax")


async def test_linearizable_reads_match_plain_reads():
    reads = [("GET", "k"), ("MGET", "k", "none"), ("HGET", "h", "f"), ("HLEN", "h"), ("TTL", "k")]
    async with front_end() as at:
        await at.client.pipeline(("SET", "k", 1), ("HSET", "h", "f", 2))
        linearizable = await at.client.pipeline(*reads)
        await at.node.bucket_properties.change(DATABASES[0], {"linearizable_reads": False})
        assert await at.client.pipeline(*reads) == linearizable


@pytest.mark.parametrize("name", ["linearizable_reads", "independent_keys"])
async def test_property_requires_redis_database(name):
    async with front_end() as at:
        change = at.node.bucket_properties.change
        await change(Bucket(b"redis", b""), {name: True})
        for bucket in (Bucket(b"default", b"2"), Bucket(b"redis", b"16")):
            await change(bucket, {name: False})
            with pytest.raises(BadRequest, match=name):
                await change(bucket, {name: True})


async def test_sloppy_database_rejects_commands_that_require_ordering():
    commands = [("WATCH", "k"), ("SET", "k", 1, "IFEQ", 2), ("INCRBYFLOAT", "k", 1), ("GET", "k")]
    async with front_end() as at:
        await at.node.bucket_properties.change(DATABASES[0], LOOSE | {"linearizable_reads": True})
        for command in commands:
            assert (await at.client.ask(*command)).startswith("UNSUPPORTED")


@pytest.mark.parametrize("is_flushed", [False, True])
@pytest.mark.parametrize("exists", [False, True])
async def test_watch_of_a_missing_key_ends_before_a_tombstone_can_be_collected(exists, is_flushed):
    async with front_end() as at:
        if is_flushed:
            await at.client.pipeline(("SET", "other", 1), ("FLUSHDB",))
        await at.client.pipeline(("SET", "k" if exists else "other", 1), ("WATCH", "k"))
        stopwatch_s = at.api.stopwatch_s
        at.api.stopwatch_s = lambda: stopwatch_s() + 6 * at.node.cluster.stragglers_s_max
        assert await executed(at.client, ("INCR", "k")) == ([2] if exists else None)
        await at.client.ask("WATCH", "new")
        assert await executed(at.client, ("INCR", "new")) == [1]

"""What only an order of commands allows: WATCH, SET IFEQ, floats, and linearizable reads."""

import asyncio

import pytest
from redis.asyncio import Redis

from dynamo.api.databases import DATABASES
from dynamo.core.ids import Bucket
from dynamo.errors import BadRequest
from tests.support.redis_client import front_end

LOOSE = {"sloppy_quorum": True}


async def executed(talk, *commands):
    return (await talk.pipeline(("MULTI",), *commands, ("EXEC",)))[-1]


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
async def test_an_exec_runs_only_if_the_watched_key_was_not_written(between, runs):
    async with front_end() as at, at.another() as other:
        await at.talk.pipeline(("SET", "k", 1), ("WATCH", "k"))
        await other.pipeline(*between)
        assert await executed(at.talk, ("APPEND", "k", "x")) == ([2] if runs else None)
        assert (await other.ask("GET", "k") == b"1x") is runs
        assert await executed(at.talk, ("DEL", "nothing")) == [0], "the WATCH has ended"


async def test_a_missing_key_that_comes_and_goes_has_changed():
    async with front_end() as at:
        await at.talk.pipeline(("WATCH", "k"), ("DEL", "k"))
        assert await executed(at.talk) == []
        await at.talk.pipeline(("WATCH", "k"), ("SET", "k", 1), ("DEL", "k"), ("WATCH", "k"))
        assert await executed(at.talk) is None


@pytest.mark.parametrize("ending", [["UNWATCH"], ["RESET"], ["MULTI", "DISCARD"]])
async def test_a_watch_can_be_ended(ending):
    async with front_end() as at:
        await at.talk.pipeline(("WATCH", "k"), ("SET", "k", 1), *zip(ending))
        assert await executed(at.talk, ("INCR", "k")) == [2]


@pytest.mark.parametrize(
    ("watches", "code"),
    [([["k", "b"]], "EXECABORT"), ([["k"], ["b"]], "EXECABORT"), ([["b"]], "UNSUPPORTED")],
)
async def test_a_multi_that_a_watch_cannot_guard_has_no_effect(watches, code):
    async with front_end() as at:
        await at.talk.pipeline(*(("WATCH", *keys) for keys in watches))
        assert (await executed(at.talk, ("INCR", "k"))).startswith(code)
        assert await at.talk.ask("EXISTS", "k") == 0


async def test_concurrent_transactions_of_redis_py_lose_no_update():
    async def double(pipe):
        number = int(await pipe.get("k"))
        pipe.multi()
        pipe.set("k", 2 * number)

    async with front_end() as at, Redis(port=at.server.port) as client:
        await client.set("k", 1)
        await asyncio.gather(*(client.transaction(double, "k") for _ in range(6)))
        assert await client.get("k") == b"64"


async def test_set_with_ifeq_replaces_only_the_named_value():
    async with front_end() as at:
        ask = at.talk.ask
        assert await ask("SET", "k", "a", "IFEQ", "") is None
        await ask("SET", "k", "a")
        assert await ask("SET", "k", "b", "IFEQ", "x", "GET") == b"a"
        assert await ask("SET", "k", "c", "IFEQ", "a", "EX", 50, "GET") == b"a"
        assert [await ask("GET", "k"), await ask("TTL", "k") > 0] == [b"c", True]
        assert (await ask("SET", "k", "d", "IFEQ", "c", "NX")).startswith("ERR syntax")


async def test_linearizable_reads_answer_as_plain_ones_do():
    reads = [("GET", "k"), ("MGET", "k", "none"), ("HGET", "h", "f"), ("HLEN", "h"), ("TTL", "k")]
    async with front_end() as at:
        await at.talk.pipeline(("SET", "k", 1), ("HSET", "h", "f", 2))
        plain = await at.talk.pipeline(*reads)
        await at.node.bucket_properties.change(DATABASES[0], {"linearizable_reads": True})
        assert await at.talk.pipeline(*reads) == plain


async def test_only_redis_databases_take_the_property_linearizable_reads():
    async with front_end() as at:
        change = at.node.bucket_properties.change
        await change(Bucket(b"redis", b""), {"linearizable_reads": True})
        for bucket in (Bucket(b"default", b"2"), Bucket(b"redis", b"16")):
            await change(bucket, {"linearizable_reads": False})
            with pytest.raises(BadRequest, match="linearizable_reads"):
                await change(bucket, {"linearizable_reads": True})


async def test_a_database_that_merges_refuses_what_needs_an_order():
    commands = [("WATCH", "k"), ("SET", "k", 1, "IFEQ", 2), ("INCRBYFLOAT", "k", 1), ("GET", "k")]
    async with front_end() as at:
        await at.node.bucket_properties.change(DATABASES[0], LOOSE | {"linearizable_reads": True})
        for reply in await at.talk.pipeline(*commands):
            assert reply.startswith("UNSUPPORTED")

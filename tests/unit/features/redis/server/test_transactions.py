"""Commands on several keys, at one node. `tests/simulation/redis/` has them under faults."""

import asyncio
from random import Random

import pytest

from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.buckets.property_settings import REDIS_TYPE, slots_bucket
from dynamo.core.ids import Key
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DeadlineExceeded, QuorumError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server import plans
from dynamo.node.requests.scope import RequestScope
from dynamo.node.transactions import attempt, queue
from tests.support.redis_client import fail_updates, front_end

KEYS_MAX = 50
NO_QUORUM = QuorumError("W", needed=2, got=1, definite=True)
POP_AND_STAMP = """
local member = redis.call('spop', KEYS[1])
local stamp = redis.call('time')[2] .. ':' .. math.random(1000000)
redis.call('sadd', KEYS[1], stamp)
return {member, stamp}
"""


async def executed(client, *commands):
    return (await client.pipeline(("MULTI",), *commands, ("EXEC",)))[-1]


async def test_multi_sees_its_own_writes_and_continues_after_a_refused_command():
    async with front_end() as at:
        commands = [("SET", "a", "x"), ("INCR", "a"), ("RPUSH", "b", 1, 2), ("LPOP", "b")]
        *replies, values = await executed(at.client, *commands, ("MGET", "a", "c"))
        assert [replies[0], replies[1].code, *replies[2:]] == ["OK", "ERR", 2, b"1"]
        assert values == [b"x", None]
        assert await at.client.ask("LRANGE", "b", 0, -1) == [b"2"]


@pytest.mark.parametrize("padding", ["", "." * 500], ids=["small", "chunked"])
async def test_random_pops_and_scripts_store_what_they_have_returned(padding):
    members = {f"{number}{padding}".encode() for number in range(200)}
    async with front_end() as at:
        await at.client.pipeline(("SADD", "a", *members), ("SADD", "b", *members))
        popped, (member, stamp) = await executed(
            at.client, ("SPOP", "a", 5), ("EVAL", POP_AND_STAMP, 1, "b")
        )
        assert len(popped) == 5
        assert set(await at.client.ask("SMEMBERS", "a")) == members - set(popped)
        assert set(await at.client.ask("SMEMBERS", "b")) == members - {member} | {stamp}


async def test_script_that_fails_in_a_transaction_stores_nothing():
    async with front_end() as at:
        failing = ("EVAL", "redis.call('set', KEYS[1], 1) error('no')", 1, "a")
        error, _ = await executed(at.client, failing, ("SET", "b", 1))
        assert (error.code, await at.client.ask("MGET", "a", "b")) == ("ERR", [None, b"1"])


async def test_limit_of_one_key_refuses_the_whole_multi():
    async with front_end() as at:
        error = await executed(at.client, ("SET", "a", 1), ("SADD", "b", *range(10_001)))
        assert (error.code, await at.client.ask("EXISTS", "a", "b")) == ("UNSUPPORTED", 0)


async def test_msetnx_sets_all_keys_or_none():
    async with front_end() as at:
        assert await at.client.ask("MSETNX", "a", 1, "b", 1) == 1
        assert await at.client.ask("MSETNX", "c", 2, "b", 2) == 0
        assert await executed(at.client, ("SET", "d", 1), ("MSETNX", "c", 2, "d", 2)) == ["OK", 0]
        assert await at.client.ask("MGET", "a", "b", "c") == [b"1", b"1", None]


async def test_aborted_transaction_does_not_change_a_watched_version():
    async with front_end() as at, at.another() as other:
        await at.client.pipeline(("SET", "a", 1), ("WATCH", "a", "missing"))
        assert await other.ask("MSETNX", "a", 2, "missing", 2) == 0
        assert await executed(at.client, ("INCR", "a")) == [2]


async def test_only_reads_and_deletes_run_beyond_the_key_limit(monkeypatch):
    monkeypatch.setattr(queue, "KEYS_MAX", KEYS_MAX)
    names = range(KEYS_MAX + 1)
    mset = ("MSET", *[word for name in names for word in (name, "x")])
    async with front_end() as at:
        assert str(KEYS_MAX) in await executed(at.client, mset)
        assert "independent_keys" in await at.client.ask(*mset)
        assert await at.client.pipeline(mset[:-2], ("SET", *mset[-2:])) == ["OK", "OK"]
        assert await at.client.ask("MGET", *names) == [b"x"] * len(names)
        assert await at.client.ask("DEL", *names) == len(names)


async def test_large_mset_that_times_out_names_independent_keys(monkeypatch):
    monkeypatch.setattr(plans, "_LARGE_BATCH_KEYS", 2)
    async with front_end() as at:
        fail_updates(at, {b"a": DeadlineExceeded(definite=True)})
        assert "independent_keys" not in await at.client.ask("MSET", "a", 1, "b", 1)
        assert "independent_keys" in await at.client.ask("MSET", "a", 1, "b", 1, "c", 1)


async def test_multi_that_writes_at_most_one_key_can_read_beyond_the_key_limit(monkeypatch):
    monkeypatch.setattr(queue, "KEYS_MAX", KEYS_MAX)
    reads = [("GET", name) for name in range(KEYS_MAX + 1)]
    async with front_end() as at:
        assert await executed(at.client, ("INCR", "a"), *reads) == [1] + [None] * len(reads)
        assert await executed(at.client, *reads) == [None] * len(reads)


async def test_mset_locks_values_of_any_size_but_del_only_up_to_its_limit(monkeypatch):
    monkeypatch.setattr(attempt, "LARGE_BYTES", 1000)
    monkeypatch.setattr(plans, "REPLACED_BYTES_MAX", 2000)
    async with front_end() as at:
        for size, completed_count in [(1500, 3), (2500, 5)]:
            for _ in range(2):
                assert (
                    await at.client.ask("MSET", "a", Random(size).randbytes(size), "b", 1) == "OK"
                )
            assert await at.client.ask("DEL", "a", "b") == 2
            assert at.node.statistics.read()["transactions_completed_total"] == completed_count


async def test_plain_object_is_never_locked_but_can_be_deleted():
    key = Key(*DATABASES[0], b"plain")
    async with front_end() as at:
        value = Value(body=b"x", modified_at_ms=1)
        await at.api.objects.put(key, value, None, RequestOptions(as_object=True), RequestScope(5))
        assert "plain object" in await executed(at.client, ("INCR", "a"), ("DEL", "plain"))
        assert await at.client.ask("EXISTS", "a", "plain") == 1
        assert await at.client.ask("DEL", "a", "plain") == 1


async def test_combined_transaction_does_not_fail_because_of_another_clients_key():
    async def push(name):
        async with at.another() as client:
            return await executed(client, ("SET", name, 1), ("RPUSH", "queue", name))

    async with front_end() as at:
        fail_updates(at, {b"broken": NO_QUORUM})
        *pushed, error = await asyncio.gather(*map(push, [*"abcde", "broken"]))
        assert error.code == "TRYAGAIN"
        assert sorted(length for _, length in pushed) == [1, 2, 3, 4, 5]
        assert await at.client.ask("LLEN", "queue") == 5


@pytest.mark.parametrize("keys", ["aa", "ab"], ids=["one key", "two keys"])
async def test_failed_exec_has_an_error_for_each_command_only_for_clients_like_phpredis(keys):
    commands = [("MULTI",), *[("INCR", key) for key in keys], ("EXEC",)]
    async with front_end() as at:
        fail_updates(at, {b"a": NO_QUORUM})
        errors = [await at.client.ask(*command) for command in commands][-1]
        assert [error.code for error in errors] == ["TRYAGAIN"] * 2
        assert (await at.client.pipeline(*commands))[-1].code == "TRYAGAIN"
        await at.client.ask("CLIENT", "SETINFO", "lib-name", "jedis")
        assert [await at.client.ask(*command) for command in commands][-1].code == "TRYAGAIN"


@pytest.mark.parametrize("slots", [slots_bucket(0), slots_bucket(1)], ids=["level 14", "level 15"])
async def test_slots_are_hidden_from_clients(slots):
    async with front_end() as at:
        await at.client.ask("MSET", "a", 1, "b", 1)
        assert [page async for page in at.api.buckets.list_buckets(REDIS_TYPE, 5)] == [[b"0"]]
        with pytest.raises(BadRequest, match="reserved"):
            await at.api.buckets.flush(slots)
        with pytest.raises(BadRequest, match="reserved"):
            await at.api.objects.put(
                Key(*slots, b"k"),
                Value(body=b"", modified_at_ms=1),
                None,
                NO_OPTIONS,
                RequestScope(5),
            )

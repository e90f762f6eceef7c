"""A connection's commands take effect in order, and a MULTI is never applied in part."""

import pytest

from dynamo.errors import OutcomeUnknown, QuorumError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server.session import BATCH_MAX
from tests.support.redis_client import Error, HeldUpdates, fail_updates, front_end
from tests.unit.http.nodes import HeldKeyRequests, until

INCREMENT = "return redis.call('incr', KEYS[1])"
ERRORS = [QuorumError("W", needed=2, got=1, definite=True), OutcomeUnknown("lost")]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (("SET", "a", 1), ("SET", "b", 1)),
        (("SET", "a", 1), ("GET", "b")),
        (("GET", "a"), ("DEL", "b")),
        (("MSET", "a", 1, "c", 1), ("INCR", "b")),
        (("EVAL", INCREMENT, 1, "a"), ("EVAL", INCREMENT, 1, "b")),
        (("EVAL_RO", "return redis.call('get', KEYS[1])", 1, "a"), ("GET", "b")),
    ],
)
async def test_command_waits_for_earlier_command_on_another_key(first, second):
    async with front_end() as at, at.another() as other:
        held = HeldKeyRequests(at.node, lambda request: request.key.key in (b"a", b"b"))
        at.client.send(first, second)
        await until(lambda: held.keys)
        assert await other.ask("SET", "other", 1) == "OK"
        assert len(held.keys) == 1
        held.let_go.set()
        for _ in range(2):
            await at.client.read()
        assert [key.key for key in held.keys].index(b"b") == len(held.keys) - 1


async def test_consecutive_reads_run_in_parallel():
    async with front_end() as at:
        held = HeldKeyRequests(at.node, lambda request: request.key.key != b"written")
        at.client.send(("SET", "written", 1), *[("GET", number) for number in range(10)])
        await until(lambda: len(held.keys) == 10)
        held.let_go.set()
        assert [await at.client.read() for _ in range(11)] == ["OK", *[None] * 10]


async def test_message_is_not_overtaken_by_later_write():
    async with front_end() as at, at.another() as listener:
        await listener.ask("SUBSCRIBE", "news")
        held = HeldUpdates(at)
        at.client.send(("PUBLISH", "news", 1), ("SET", "a", 1))
        assert await listener.read() == [b"message", b"news", b"1"]
        held.let_go.set()


@pytest.mark.parametrize("error", ERRORS, ids=["definite", "unknown"])
async def test_failed_write_does_not_affect_the_rest_of_its_pipeline(error):
    writes = [("SET", number, 1) for number in range(2 * BATCH_MAX)]
    writes += [("EVAL", INCREMENT, 1, "n"), ("RENAME", "kept", "new")]
    async with front_end() as at:
        await at.client.ask("SET", "kept", 1)
        fail_updates(at, {b"data": error})
        failure, *replies = await at.client.pipeline(
            ("SET", "data", 1), ("PUBLISH", "news", 1), ("GET", "kept"), *writes
        )
        assert isinstance(failure, Error)
        assert replies == [0, b"1", *["OK"] * 2 * BATCH_MAX, 1, "OK"]
        assert await at.client.ask("DBSIZE") == len(writes)


async def test_failed_write_does_not_affect_later_write_of_the_same_key():
    async with front_end() as at:
        failure, added = await at.client.pipeline(("SADD", "s", *range(10_001)), ("SADD", "s", "x"))
        assert [failure.code, added] == ["UNSUPPORTED", 1]


async def test_error_that_redis_also_returns_does_not_stop_a_pipeline():
    async with front_end() as at:
        commands = [("SET", "a", "text"), ("INCR", "a"), ("SET", "b"), ("SET", "c", 1)]
        assert (await at.client.pipeline(*commands))[-1] == "OK"


@pytest.mark.parametrize(
    "queued",
    [
        [("INCR", "a"), ("INCR", "b")],
        [("MSET", "a", 1, "b", 1)],
        [("EVAL", INCREMENT, 1, "a"), ("EVAL", INCREMENT, 1, "b")],
    ],
)
async def test_unordered_multi_writes_several_keys_only_with_independent_keys(queued):
    multi = [("SELECT", 3), ("MULTI",), *queued, ("EXEC",)]
    async with front_end() as at:
        await at.node.bucket_properties.change(DATABASES[3], {"sloppy_quorum": True})
        *_, refusal = await at.client.pipeline(*multi)
        assert refusal.code == "UNSUPPORTED"
        assert "independent_keys" in refusal
        assert await at.client.ask("DBSIZE") == 0
        await at.node.bucket_properties.change(DATABASES[3], {"independent_keys": True})
        await at.client.pipeline(*multi)
        assert await at.client.ask("MGET", "a", "b") == [b"1", b"1"]


async def test_multi_may_read_other_keys():
    async with front_end() as at:
        commands = [("MULTI",), ("INCR", "a"), ("GET", "b"), ("EVAL_RO", "return 2", 1, "c")]
        assert (await at.client.pipeline(*commands, ("EXEC",)))[-1] == [1, None, 2]

"""Consecutive plain SETs share a transaction, and otherwise behave like separate commands."""

import asyncio
import random

import pytest

from dynamo.errors import OutcomeUnknown, QuorumError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server.set_runs import KEYS_MIN, SETS_MAX, RunThreshold
from tests.support.redis_client import CLOSED, encode_command, fail_updates, front_end
from tests.unit.http.nodes import HeldKeyRequests, until


def sets(count, value="v"):
    return [("SET", number, value) for number in range(count)]


def record_transactions(at, error=None):
    """Returns a list that receives the number of keys of each transaction."""
    key_counts = []
    run = at.node.transactions.run

    async def recording(transaction, timeout_s):
        key_counts.append(len(transaction.operations))
        if error is not None:
            raise error
        return await run(transaction, timeout_s)

    at.node.transactions.run = recording
    return key_counts


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        (sets(KEYS_MIN - 1), []),
        (sets(KEYS_MIN), [KEYS_MIN]),
        (sets(SETS_MAX + KEYS_MIN), [SETS_MAX, KEYS_MIN]),
        (sets(2) * KEYS_MIN, []),
        (sets(KEYS_MIN, bytes(40_000)), []),
        ([("SETEX", number, 60, "v") for number in range(KEYS_MIN)], [KEYS_MIN]),
        ([*sets(KEYS_MIN), ("SET", "k", "v", "NX"), *sets(KEYS_MIN)], [KEYS_MIN] * 2),
    ],
)
async def test_only_long_runs_of_small_plain_sets_are_transactions(commands, expected):
    async with front_end() as at:
        key_counts = record_transactions(at)
        assert await at.client.pipeline(*commands) == ["OK"] * len(commands)
        assert key_counts == expected


@pytest.mark.parametrize(
    "properties",
    [{"independent_keys": True}, {"linearizable_reads": False}, {"sloppy_quorum": True}],
    ids=str,
)
async def test_sets_are_separate_writes_in_other_databases(properties):
    async with front_end() as at:
        await at.node.bucket_properties.change(DATABASES[0], properties)
        key_counts = record_transactions(at)
        assert await at.client.pipeline(*sets(KEYS_MIN)) == ["OK"] * KEYS_MIN
        assert not key_counts


@pytest.mark.parametrize(("count", "expected"), [(KEYS_MIN, []), (2 * KEYS_MIN, [2 * KEYS_MIN])])
async def test_busy_node_requires_a_longer_run(count, expected):
    async with front_end() as at, at.another() as other:
        held = HeldKeyRequests(at.node, lambda request: request.key.key == b"other")
        other.send(("INCR", "other"))
        await until(lambda: held.keys)
        key_counts = record_transactions(at)
        assert await at.client.pipeline(*sets(count)) == ["OK"] * count
        assert key_counts == expected
        held.let_go.set()


def test_threshold_remembers_a_peak_of_load_for_a_second():
    threshold = RunThreshold()
    key_counts = [threshold.update(*sample) for sample in [(3, 10.0), (0, 10.9), (0, 11.0)]]
    assert key_counts == [4 * KEYS_MIN, 4 * KEYS_MIN, KEYS_MIN]


async def test_only_the_set_of_an_unavailable_key_fails():
    async with front_end() as at:
        fail_updates(at, {b"3": QuorumError("W", needed=2, got=1, definite=True)})
        key_counts = record_transactions(at)
        replies = await at.client.pipeline(*sets(20), ("DBSIZE",))
        assert replies.pop(3).code == "TRYAGAIN"
        assert replies == [*["OK"] * 19, 19]
        assert key_counts == [20]


async def test_abandoned_run_does_not_overwrite_a_newer_value():
    async with front_end() as at, at.another() as leaving:
        held = HeldKeyRequests(at.node, lambda request: request.key.key == b"0")
        leaving.send(*sets(2 * KEYS_MIN, "old"), ("SET", "k", "old"))
        await until(lambda: held.keys)
        await asyncio.sleep(0.3)  # commands directly before a close are not abandoned
        leaving.writer.close()
        assert await at.client.ask("SET", "k", "new") == "OK"
        held.let_go.set()
        await until(lambda: at.server.totals.open_count == 1)
        assert await at.client.ask("GET", "k") == b"new"


async def test_run_of_a_half_closed_connection_is_written():
    async with front_end() as at:
        at.client.send(*sets(KEYS_MIN))
        at.client.writer.write_eof()
        assert [await at.client.read() for _ in range(KEYS_MIN + 1)] == [*["OK"] * KEYS_MIN, CLOSED]


async def test_run_with_an_unknown_outcome_is_not_repeated():
    async with front_end() as at:
        record_transactions(at, OutcomeUnknown("lost"))
        *replies, count = await at.client.pipeline(*sets(KEYS_MIN), ("DBSIZE",))
        assert replies == ["ERR outcome unknown: lost"] * KEYS_MIN
        assert count == 0


@pytest.mark.parametrize("ending", [b"QUIT\r\n", b"*1\r\n$x\r\n"])
@pytest.mark.parametrize("count", [3, KEYS_MIN])
async def test_sets_that_run_separately_are_answered_before_a_close(ending, count):
    async with front_end() as at:
        record_transactions(at, QuorumError("W", needed=2, got=1, definite=True))
        at.client.writer.write(b"".join(encode_command(*words) for words in sets(count)) + ending)
        *replies, last, closed = [await at.client.read() for _ in range(count + 2)]
        assert replies == ["OK"] * count
        assert last == "OK" or "Protocol error" in last
        assert closed == CLOSED


@pytest.mark.parametrize("error", [None, QuorumError("W", needed=2, got=1, definite=True)])
async def test_random_pipeline_gets_the_same_replies_as_separate_commands(error):
    rng = random.Random(0)
    others = ["GET {}", "INCR {}", "SET {} 1 NX", "SET {} 2 GET", "SET {}", "SET {} 1 EX 0", "PING"]
    lines = [
        rng.choice(others if rng.random() < 0.1 else [f"SET {{}} {at}", f"SETEX {{}} 600 {at}"])
        for at in range(200)
    ]
    commands = [line.format(rng.randrange(24)).split() for line in lines]
    commands += [("GET", key) for key in range(24)]
    async with front_end() as at:
        key_counts = record_transactions(at, error)
        expected = [await at.client.ask(*command) for command in commands]
        await at.client.ask("SELECT", 1)
        assert await at.client.pipeline(*commands) == expected
        assert len(key_counts) > 3
        assert at.server.totals.input_bytes == 0

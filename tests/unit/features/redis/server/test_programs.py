"""Scripts and commands whose keys and writes depend on what they read."""

import asyncio

import pytest

from dynamo.core.chunks import workspace
from dynamo.features.redis.api import replay
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.transactions.attempt import TransactionAttempt
from tests.support.redis_client import front_end

TAKE_JOB = """
local job = redis.call('lpop', KEYS[1])
redis.call('zremrangebyscore', KEYS[2], '-inf', -1)
if job then redis.call('zadd', KEYS[2], 1, job) end
return job
"""
DRAIN = """
local count = 0
for job in function() return redis.call('lpop', KEYS[1]) or nil end do
  count = redis.call('rpush', KEYS[2], job)
end
return count
"""
DELETE_TAGGED = """
local count = 0
for _, name in ipairs(redis.call('smembers', KEYS[1])) do
  count = count + redis.call('del', name)
end
return count
"""
TRANSFER = """
local balance = tonumber(redis.call('get', KEYS[1]))
if balance == 0 then return 0 end
redis.call('set', KEYS[1], balance - 1)
redis.call('incr', KEYS[2])
return 1
"""


@pytest.fixture
def tiny_leaves(monkeypatch):
    """A collection of more than about three members is then a large one."""
    monkeypatch.setattr(workspace, "LEAF_BYTES", 32)


@pytest.fixture
def runs(monkeypatch):
    started = []
    start = replay._Run.__init__
    monkeypatch.setattr(
        replay._Run, "__init__", lambda *arguments: started.append(1) or start(*arguments)
    )
    return started


def before_first_lock(monkeypatch, action):
    take_locks = TransactionAttempt.take_locks

    async def take_later(attempt, keys, *, waits):
        if keys:
            monkeypatch.setattr(TransactionAttempt, "take_locks", take_locks)
            await action()
        await take_locks(attempt, keys, waits=waits)

    monkeypatch.setattr(TransactionAttempt, "take_locks", take_later)


@pytest.mark.usefixtures("tiny_leaves")
@pytest.mark.parametrize("reserved_count", [0, 2, 50])
async def test_idle_worker_writes_nothing(reserved_count):
    async with front_end() as at:
        for number in range(reserved_count):
            await at.client.ask("ZADD", "reserved", 1, f"job {number}")
        stored = []
        at.node.stores.objects.on_stored.append(lambda key, _state: stored.append(key))
        assert await at.client.ask("EVAL", TAKE_JOB, 2, "jobs", "reserved") is None
        assert await at.client.ask("BLMOVE", "jobs", "running", "LEFT", "LEFT", 0.01) is None
        assert stored == []


@pytest.mark.usefixtures("tiny_leaves")
async def test_loop_over_a_large_list_needs_few_runs(runs):
    async with front_end() as at:
        await at.client.ask("RPUSH", "from", *range(200))
        await at.client.ask("RPUSH", "to", *range(20))
        assert await at.client.ask("EVAL", DRAIN, 2, "from", "to") == 220
        assert await at.client.ask("LRANGE", "to", 20, -1) == [b"%d" % n for n in range(200)]
        assert len(runs) < 15


@pytest.mark.usefixtures("tiny_leaves")
@pytest.mark.parametrize("size", [0, 1, 40])
async def test_consecutive_pushes_are_combined_and_keep_their_replies(monkeypatch, size):
    push = """
    local replies = {}
    for at = 1, 50 do replies[at] = redis.call('rpush', KEYS[1], at) end
    for at = 1, 3 do table.insert(replies, redis.call('lpush', KEYS[1], -at, 'x')) end
    table.insert(replies, redis.call('llen', KEYS[1]))
    for at = 1, 3 do redis.call('rpush', KEYS[2], at) end
    return replies
    """
    locked_counts = []
    commit = TransactionAttempt.commit

    async def count_and_commit(attempt, on_applied):
        locked_counts.extend(map(len, attempt.operations.values()))
        await commit(attempt, on_applied)

    async with front_end() as at:
        for _ in range(size):
            await at.client.ask("RPUSH", "list", "old")
        monkeypatch.setattr(TransactionAttempt, "commit", count_and_commit)
        lengths = [size + count for count in (*range(1, 51), 52, 54, 56, 56)]
        assert await at.client.ask("EVAL", push, 2, "list", "other") == lengths
        assert max(locked_counts) < 10
        head = [b"x", b"-3", b"x", b"-2", b"x", b"-1"]
        tail = [b"%d" % number for number in range(1, 51)]
        assert await at.client.ask("LRANGE", "list", 0, -1) == head + [b"old"] * size + tail
        assert await at.client.ask("LRANGE", "other", 0, -1) == tail[:3]


async def test_each_push_to_a_string_is_refused():
    push = "redis.pcall('rpush', KEYS[1], 1) return redis.pcall('rpush', KEYS[1], 2)"
    async with front_end() as at:
        await at.client.ask("SET", "text", 1)
        assert (await at.client.ask("EVAL", push, 2, "text", "other")).code == "WRONGTYPE"


async def test_computed_keys_are_found_in_one_run(runs):
    async with front_end() as at:
        await at.client.ask("SADD", "tag", *range(100))
        await at.client.ask("MSET", *[word for name in range(0, 100, 2) for word in (name, "x")])
        assert await at.client.ask("EVAL", DELETE_TAGGED, 1, "tag") == 50
        assert (await at.client.ask("EXISTS", *range(100)), len(runs)) == (0, 2)


@pytest.mark.parametrize("independent_keys", [False, True])
async def test_script_that_leaves_its_key_keeps_its_place_in_a_pipeline(independent_keys):
    copy = "return redis.call('set', 'copy', redis.call('incr', KEYS[1]))"
    async with front_end(independent_keys=independent_keys) as at:
        replies = await at.client.pipeline(("INCR", "k"), ("EVAL", copy, 1, "k"), ("INCR", "k"))
        assert (replies, await at.client.ask("GET", "copy")) == ([1, "OK", 3], b"2")


@pytest.mark.parametrize("changed", ["source", "condition"])
async def test_script_runs_again_if_a_key_changes_before_its_locks(monkeypatch, changed):
    guarded = f"if redis.call('exists', 'condition') == 1 then return 0 end {TRANSFER}"
    async with front_end() as at, at.another() as other:
        await at.client.ask("SET", "source", 1)
        before_first_lock(monkeypatch, lambda: other.ask("SET", changed, 0))
        assert await at.client.ask("EVAL", guarded, 2, "source", "target") == 0
        left = b"0" if changed == "source" else b"1"
        assert await at.client.ask("MGET", "source", "target") == [left, None]


@pytest.mark.usefixtures("tiny_leaves")
async def test_move_takes_the_element_that_is_first_when_it_locks(monkeypatch):
    async with front_end() as at, at.another() as other:
        await at.client.ask("RPUSH", "jobs", *range(30))
        before_first_lock(monkeypatch, lambda: other.ask("LPOP", "jobs"))
        assert await at.client.ask("LMOVE", "jobs", "running", "LEFT", "LEFT") == b"1"
        assert await at.client.ask("LRANGE", "running", 0, -1) == [b"1"]


async def test_concurrent_scripts_spend_a_balance_once():
    async def spend(at):
        async with at.another() as client:
            return sum([await client.ask("EVAL", TRANSFER, 2, "a", "b") for _ in range(5)])

    async with front_end() as at:
        await at.client.ask("SET", "a", 12)
        assert sum(await asyncio.gather(*[spend(at) for _ in range(4)])) == 12
        assert await at.client.ask("MGET", "a", "b") == [b"0", b"12"]


async def test_watch_applies_to_a_multi_with_a_program():
    async with front_end() as at, at.another() as other:
        swap = [("MULTI",), ("SET", "draft", 1), ("RENAME", "draft", "live"), ("EXEC",)]
        await at.client.ask("WATCH", "live", "other")
        await other.ask("SET", "other", 1)
        assert (await at.client.pipeline(*swap))[-1] is None
        await at.client.ask("WATCH", "live", "other")
        assert (await at.client.pipeline(*swap))[-1] == ["OK", "OK"]


@pytest.mark.usefixtures("tiny_leaves")
@pytest.mark.parametrize("size", [2, 40])
async def test_random_members_are_stored_as_the_script_saw_them(size):
    move = "local name = redis.call('spop', KEYS[1]) redis.call('sadd', KEYS[2], name) return name"
    async with front_end() as at:
        await at.client.ask("SADD", "from", *range(size))
        name = await at.client.ask("EVAL", move, 2, "from", "to")
        assert await at.client.ask("SMEMBERS", "to") == [name]
        assert await at.client.pipeline(("SISMEMBER", "from", name), ("SCARD", "from")) == [
            0,
            size - 1,
        ]


async def test_blocked_move_takes_a_pushed_element():
    async with front_end() as at, at.another() as worker:
        moving = asyncio.create_task(worker.ask("BRPOPLPUSH", "jobs", "running", 0))
        await at.client.pipeline(("SET", "unrelated", 1), ("RPUSH", "jobs", "j"))
        assert await moving == b"j"
        assert await at.client.pipeline(("LLEN", "jobs"), ("LLEN", "running")) == [0, 1]


@pytest.mark.parametrize(
    ("limit", "source", "text"),
    [
        ("RUNS_MAX", "for at = 1, 9 do key = redis.call('get', key) or 'end' end", "successive"),
        ("KEYS_MAX", "for at = 1, 9 do redis.call('set', at, 0) end", "5 keys"),
        ("OPERATIONS_MAX", "for at = 1, 9 do redis.call('incr', 'a') end", "5 operations"),
    ],
)
async def test_limits_end_a_script_without_effect(monkeypatch, limit, source, text):
    monkeypatch.setattr(replay, limit, 5)
    async with front_end() as at:
        await at.client.ask("MSET", *[word for name in range(10) for word in (name, name + 1)])
        error = await at.client.ask("EVAL", f"local key = 0 redis.call('del', 9) {source}", 0)
        assert (error.code, text in error) == ("UNSUPPORTED", True), error
        assert await at.client.ask("MGET", 1, 9, "a") == [b"2", b"10", None]


async def test_merging_database_refuses_moves_but_still_renames_and_intersects():
    async with front_end() as at:
        await at.node.bucket_properties.change(DATABASES[0], {"sloppy_quorum": True})
        await at.client.pipeline(("SADD", "a", 1, 2), ("SADD", "b", 2), ("RENAME", "b", "c"))
        for words in (
            ("SMOVE", "a", "b", 1),
            ("RENAMENX", "a", "d"),
            ("LMOVE", "x", "y", *["LEFT"] * 2),
        ):
            assert "strict majority" in await at.client.ask(*words)
        replies = await at.client.pipeline(("MULTI",), ("SINTER", "a", "c"), ("EXEC",))
        assert replies[-1] == [await at.client.ask("SINTER", "a", "c")] == [[b"2"]]
        assert await at.client.ask("EXISTS", "b") == 0


async def test_script_on_several_keys_has_the_larger_cpu_limit(monkeypatch):
    now_s = 0.0

    def call_slowly(*arguments):
        nonlocal now_s
        now_s += 0.1
        return apply(*arguments)

    apply = replay._Run.apply
    monkeypatch.setattr(replay._Run, "apply", call_slowly)
    monkeypatch.setattr("dynamo.features.redis.lua.sandbox.thread_time", lambda: now_s)
    monkeypatch.setattr("dynamo.features.redis.lua.sandbox._STEPS_PER_S", 10**6)
    count = "for at = 1, ARGV[1] do redis.call('incr', KEYS[at % 2 + 1]) end return 1"
    async with front_end() as at:
        assert await at.client.ask("EVAL", count, 2, "a", "b", 8) == 1
        assert (await at.client.ask("EVAL", count, 2, "a", "b", 20)).code == "UNSUPPORTED"
        assert await at.client.ask("MGET", "a", "b") == [b"4", b"4"]

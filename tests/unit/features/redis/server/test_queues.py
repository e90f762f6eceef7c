"""Lists and blocking pops: disconnects, command ordering and errors."""

import asyncio
import time

import pytest

from chaos.simulation.world import until
from dynamo.core.datatypes import updates
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import Grant
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.api.services import RedisServices
from dynamo.features.redis.node.blocking_pops import waiters
from dynamo.features.redis.server.commands.command import TIMEOUT_S
from tests.support.redis_client import CLOSED, RespClient, front_end
from tests.unit.features.redis.server.users import GET, PUT, user
from tests.unit.http.nodes import HeldKeyRequests

pytestmark = pytest.mark.slow

PUSH = "return redis.call('rpush', KEYS[1], 7)"
HIDDEN_PUSH = "return redis.call('rpu' .. 'sh', KEYS[1], 7)"
COUNT = "return redis.call('incr', KEYS[1])"
DATA = ("HSET", "data", "f", 1)


async def blocked(at, count):
    await until(lambda: at.api.installed[RedisServices].pops.blocked_clients == count, within_s=10)


@pytest.mark.parametrize("behind", [0, 2**19], ids=["alone", "before a long pipeline"])
async def test_disconnected_client_pops_nothing(behind):
    async with front_end() as at, at.another() as worker:
        worker.send(("BLPOP", "q", 0), *[("SET", "later", "v" * 1024)] * (behind // 1024))
        await blocked(at, 1)
        worker.writer.close()
        await blocked(at, 0)
        replies = await at.client.pipeline(("RPUSH", "q", 1), ("LPOP", "q"), ("GET", "later"))
        assert replies == [1, b"1", None]


async def test_half_closed_client_pops_nothing():
    async with front_end() as at, at.another() as worker:
        await worker.ask("RPUSH", "q", 1)
        worker.send(("BLPOP", "q", 0))
        worker.writer.write_eof()
        assert (await worker.read()).code == "TRYAGAIN"
        assert await at.client.ask("LPOP", "q") == b"1"


async def test_blocking_pop_delays_only_later_commands():
    async with front_end() as at, at.another() as worker:
        worker.send(("PING",), ("BRPOP", "a", "b", 0), ("LLEN", "b"))
        assert await worker.read() == "PONG"
        await blocked(at, 1)
        assert b"blocked_clients:1" in await at.client.ask("INFO", "clients")
        assert b"flags=b" in await at.client.ask("CLIENT", "LIST")
        assert await at.client.pipeline(("SADD", "a", 1), ("RPUSH", "b", 1, 2)) == [1, 2]
        assert [await worker.read(), await worker.read()] == [[b"b", b"2"], 1]


async def test_blocked_pop_is_not_counted_as_in_flight_or_slow():
    async with front_end() as at:
        at.client.send(("BLPOP", "q", 0.5))
        await blocked(at, 1)
        assert at.api.admission.in_flight == 0
        assert [await at.client.read(), await at.client.ask("SLOWLOG", "LEN")] == [None, 0]


async def test_stop_disconnects_blocked_clients():
    async with front_end() as at:
        at.client.send(("BLPOP", "q", 0))
        await blocked(at, 1)
        await asyncio.wait_for(at.clients.drain(), 5)
        assert await at.client.read() == CLOSED


async def test_blocked_client_pops_nothing_after_revocation():
    async with front_end(logins="required") as at, at.another() as worker:
        await at.client.ask("AUTH", *await user(at, "shop", [GET, PUT]))
        await worker.ask("AUTH", *await user(at, "worker", [GET, PUT]))
        worker.send(("BLPOP", "q", 0))
        await blocked(at, 1)
        await at.api.users.change("worker", UserChange(revoke=[Grant(GET, "redis", "0")]))
        await at.client.ask("RPUSH", "q", 1)
        assert [(await worker.read()).code, await at.client.ask("LLEN", "q")] == ["NOPERM", 1]


@pytest.mark.parametrize("pop", [("LPOP", "q", 1), ("BLPOP", "q", 0.1)])
async def test_pop_loses_no_element_when_reply_memory_is_full(pop):
    job = b"v" * 2**17
    async with front_end() as at:
        await at.client.ask("RPUSH", "q", job, job)
        at.api.new_answer_memory().add(at.api.memory.buffers.bytes_max)
        assert (await at.client.ask(*pop))[-1] == job
        (unread := at.api.new_answer_memory()).allow_excess_for_pop()
        unread.add(len(job))
        assert [(await at.client.ask(*pop)).code, await at.client.ask("LLEN", "q")] == [
            "TRYAGAIN",
            1,
        ]


async def test_blocking_pops_have_key_and_memory_limits(monkeypatch):
    monkeypatch.setattr(waiters, "TICKETS_BYTES_MAX", 8000)
    async with front_end() as at:
        assert (await at.client.ask("BLPOP", *range(1025), 0)).code == "UNSUPPORTED"
        assert (await at.client.ask("BLPOP", *range(20), 0)).code == "TRYAGAIN"
        assert await at.client.pipeline(*[("BLPOP", *range(5), 0.01)] * 3) == [None] * 3


@pytest.mark.parametrize(
    "commands",
    [
        [DATA, ("RPUSH", "q", 7)],
        [("RPUSH", "data", 1), ("LPUSH", "q", 7)],
        [DATA, ("EVAL", HIDDEN_PUSH, 1, "q")],
        [("MULTI",), ("DEL", "q"), DATA, ("RPUSH", "q", 7), ("EXEC",)],
        [("MULTI",), DATA, ("EVAL", PUSH, 1, "q"), ("EVAL", "return 1", 1, "data"), ("EXEC",)],
    ],
    ids=["pipeline", "two lists", "script", "multi", "scripts in a multi"],
)
async def test_only_pushes_wait_for_earlier_commands(commands):
    async with front_end(independent_keys=True) as at, at.another() as worker:
        held = HeldKeyRequests(at.node, lambda job: job.key.key == b"data")
        at.client.send(*commands, ("ZADD", "other", 1, "m"))
        assert await worker.ask("BZPOPMIN", "other", 0) == [b"other", b"m", b"1"]
        assert await worker.ask("LLEN", "q") == 0
        held.let_go.set()
        assert await worker.ask("BLPOP", "q", 0) == [b"q", b"7"]


async def test_push_and_publish_are_skipped_after_failed_write():
    async with front_end(independent_keys=True) as at:
        too_many = ("SADD", "data", *range(10_001))
        _, *replies = await at.client.pipeline(too_many, ("RPUSH", "q", 7), ("PUBLISH", "news", 7))
        assert [reply.code for reply in replies] == ["TRYAGAIN"] * 2
        await at.client.pipeline(("MULTI",), too_many, ("RPUSH", "q", 7), ("EXEC",))
        assert await at.client.ask("LLEN", "q") == 0


async def test_script_runs_after_failed_write_unless_it_pushes_or_publishes(monkeypatch):
    telling = f"redis.call('publish', 'news', 7) {COUNT}"
    async with front_end(independent_keys=True) as at, at.another() as listener:
        await listener.ask("SUBSCRIBE", "news")
        monkeypatch.setattr(updates, "MEMBERS_MAX", 2)
        *_, published, pushed, counted, keyless, _, _, _, (_, in_multi) = await at.client.pipeline(
            ("SADD", "refused", *range(500)),
            ("EVAL", telling, 1, "n"),
            ("EVAL", HIDDEN_PUSH, 1, "q"),
            ("EVAL", COUNT, 1, "n", "push notifications"),
            ("EVAL", "return 1", 0),
            *[("MULTI",), DATA, ("PUBLISH", "news", 7), ("EXEC",)],
        )
        assert [published.code, pushed.code, in_multi.code] == ["TRYAGAIN"] * 3
        assert [counted, keyless, await at.client.ask("PUBLISH", "news", 8)] == [1, 1, 1]
        assert await listener.read() == [b"message", b"news", b"8"]


@pytest.mark.parametrize("length", [1, 3000])
async def test_update_waiting_for_script_is_applied_once(length):
    async with front_end(independent_keys=True) as at:
        await at.client.ask("RPUSH", "q", *range(length))
        multi = [("MULTI",), ("LPOP", "q"), ("EVAL", PUSH, 1, "q"), ("EVAL", PUSH, 1, "r")]
        replies = await at.client.pipeline(DATA, *multi, ("EXEC",), ("LLEN", "q"))
        assert replies[-2:] == [[b"0", length, 1], length]


@pytest.mark.parametrize("length", [3, 3000])
async def test_list_in_sloppy_database_is_readable_but_not_modifiable(length):
    async with front_end() as at:
        await at.client.ask("RPUSH", "q", *range(length))
        await at.node.bucket_properties.change(DATABASES[0], {"sloppy_quorum": True})
        changes = [("LPUSH", "new", 1), ("RPOP", "q"), ("BLPOP", "new", 0), ("LTRIM", "q", 0, 0)]
        for change in (*changes, ("EVAL", PUSH, 1, "q"), ("RENAME", "q", "new")):
            assert (await at.client.ask(*change)).code == "UNSUPPORTED", change
        others = [("EXPIRE", "q", 99), ("LRANGE", "q", 0, 1), ("DEL", "q"), ("EXISTS", "q", "new")]
        assert await at.client.pipeline(*others) == [1, [b"0", b"1"], 1, 0]


async def test_search_and_trim_long_list(monkeypatch):
    """Each command must fit its timeout in CPU time, because the machine may be busy."""
    for name in (
        "api.freezes.FREEZE_S_MIN",
        "features.redis.server.session.TIMEOUT_S",
        "features.redis.server.plans.TIMEOUT_S",
    ):
        monkeypatch.setattr(f"dynamo.{name}", 120.0)
    monkeypatch.setattr(RespClient, "timeout_s", 120.0)

    async def ask(*words):
        began_s = time.thread_time()
        reply = await at.client.ask(*words)
        assert time.thread_time() - began_s < TIMEOUT_S, words[0]
        return reply

    async with front_end() as at:
        for end in (10_000, 20_000, 30_000):
            assert await ask("RPUSH", "q", *range(end - 10_000, end)) == end
        expected = {
            ("LINSERT", "q", "AFTER", 29_000, 5): 30_001,
            ("LPOS", "q", 5, "RANK", -1, "COUNT", 0): [29_001, 5],
            ("EVAL", "return redis.call('lrem', KEYS[1], 0, 5)", 1, "q"): 2,
            ("LTRIM", "q", 1000, -1001): "OK",
            ("RPOP", "q", 2): [b"28999", b"28998"],
            ("LINDEX", "q", 0): b"1001",
        }
        assert {words: await ask(*words) for words in expected} == expected

"""EVAL and SCRIPT at one node. `tests/conformance` compares their replies with those of Redis."""

import hashlib

import pytest

from dynamo.core.datatypes import updates
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import Grant, Permission
from dynamo.features.redis.api import scripts
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.api.services import RedisServices
from tests.support.redis_client import front_end

COUNT = "return redis.call('incrby', KEYS[1], ARGV[1])"
ENDLESS = "while true do end"


def sha(source):
    return hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()


def restart(at):
    """The node forgets its cache, and is as any other node."""
    at.api.installed[RedisServices].scripts = scripts.ScriptStore(
        at.node, at.api.installed[RedisServices].databases
    )


async def test_loaded_script_persists_in_cluster_until_flushed():
    run = ("EVALSHA", sha(COUNT).upper(), 1, "k", 2)
    async with front_end() as at:
        assert (await at.client.ask(*run)).code == "NOSCRIPT"
        assert await at.client.ask("SCRIPT", "LOAD", COUNT) == sha(COUNT).encode()
        restart(at)
        assert await at.client.pipeline(("SET", "k", 5), run, ("GET", "k")) == ["OK", 7, b"7"]
        restart(at)
        assert (await at.client.pipeline(("MULTI",), run, ("EXEC",)))[-1] == [9]
        restart(at)
        assert await at.client.ask("SCRIPT", "EXISTS", sha(COUNT), sha(""), "x") == [1, 0, 0]
        assert await at.client.pipeline(("DBSIZE",), ("SCRIPT", "FLUSH")) == [1, "OK"]
        assert (await at.client.ask(*run)).code == "NOSCRIPT"


async def test_oldest_scripts_are_evicted_from_cluster_and_cache(monkeypatch):
    monkeypatch.setattr(scripts, "HASHES", 1)
    monkeypatch.setattr(scripts, "CACHE_BYTES_MAX", scripts.HASH_BYTES_MAX)
    sources = [f"return {number}".ljust(30_000) for number in range(6)]
    async with front_end() as at:
        for source in sources:
            await at.client.ask("SCRIPT", "LOAD", source)
        assert await at.client.ask("SCRIPT", "EXISTS", *map(sha, sources)) == [0, 0, 1, 1, 1, 1]


@pytest.mark.parametrize(
    ("rest", "code"),
    [
        ("redis.call('set', 'other', 1) error('no')", "ERR"),
        ("redis.pcall('spublish', 'channel', 1)", "UNSUPPORTED"),
        ("redis.pcall('keys', '*')", "UNSUPPORTED"),
        ("while true do redis.call('append', KEYS[1], ('x'):rep(1e6)) end", "UNSUPPORTED"),
        (ENDLESS, "UNSUPPORTED"),
        ("redis.call('sadd', KEYS[1], 1)", "WRONGTYPE"),
        ("redis.call('del', KEYS[1]) error('no')", "ERR"),
    ],
    ids=lambda text: text[:30],
)
@pytest.mark.script_limit
async def test_failed_script_is_rolled_back_but_multi_continues(rest, code):
    source = f"redis.call('incr', KEYS[1]) redis.call('expire', KEYS[1], 99) {rest}"
    commands = [("SET", "k", 1), ("EVAL", source, 1, "k"), ("INCR", "k")]
    async with front_end() as at:
        *_, (_, failed, number) = await at.client.pipeline(("MULTI",), *commands, ("EXEC",))
        assert (failed.code, number) == (code, 2)
        assert await at.client.pipeline(("TTL", "k"), ("EXISTS", "other")) == [-1, 0]


async def test_merging_database_runs_only_scripts_on_at_most_one_key():
    async with front_end() as at:
        await at.node.bucket_properties.change(DATABASES[0], {"sloppy_quorum": True})
        assert await at.client.ask("EVAL", COUNT, 2, "k", "k", 1) == 1
        assert await at.client.ask("EVAL", "return #redis.call('time')", 0) == 2
        refused = await at.client.pipeline(
            ("EVAL", COUNT, 2, "k", "other", 1),
            ("EVAL", "return redis.call('incr', 'k')", 0),
            ("EVAL", "redis.call('incr', KEYS[1]) redis.pcall('incr', 'other')", 1, "k"),
        )
        assert all(reply.code == "UNSUPPORTED" and "strict majority" in reply for reply in refused)
        assert await at.client.ask("GET", "k") == b"1"


async def test_source_of_a_script_is_limited():
    async with front_end() as at:
        source = COUNT.ljust(2**15 + 1)
        refused = await at.client.pipeline(("EVAL", source, 1, "k", 1), ("SCRIPT", "LOAD", source))
        assert {reply.code for reply in refused} == {"UNSUPPORTED"}


async def test_script_is_limited_by_user_grants():
    async with front_end(logins="required") as at:
        grants = [Grant(one, "redis", "0") for one in (Permission.SCRIPT, Permission.PUT)]
        grants.append(Grant(Permission.GET, "redis", "1"))
        made = await at.api.users.create("web", UserChange(grant=grants))
        await at.client.ask("AUTH", "web", made.password)

        def call(*words, name="EVAL"):
            return at.client.ask(name, "return redis.pcall(unpack(ARGV))", 1, "k", *words)

        assert await call("set", "k", 1) == "OK"
        for words in (("get", "k"), ("set", "k", 2, "get"), ("incr", "k"), ("del", "k")):
            assert (await call(*words)).code == "NOPERM"
        assert "read-only" in await call("set", "k", 3, name="EVAL_RO")
        await at.client.ask("AUTH", "local-admin", "of this start")
        assert await call("get", "k", name="EVAL_RO") == b"1"


@pytest.mark.script_limit
@pytest.mark.slow
async def test_many_long_scripts_do_not_block_node():
    async with front_end(independent_keys=True) as at:
        replies = await at.client.pipeline(*[("EVAL", ENDLESS, 1, key) for key in range(40)])
        assert {reply.code for reply in replies} == {"UNSUPPORTED", "TRYAGAIN"}
        assert sum(reply.code == "UNSUPPORTED" for reply in replies) < 10
        assert await at.client.ask("EVAL", COUNT, 1, "k", 1) == 1


async def test_multi_limits_total_script_size():
    source = COUNT.ljust(30_000)
    async with front_end() as at:
        await at.client.ask("SCRIPT", "LOAD", source)
        runs = [("EVALSHA", sha(source), 1, "k", 1)] * 40
        assert (await at.client.pipeline(("MULTI",), *runs, ("EXEC",)))[-1].code == "UNSUPPORTED"
        assert await at.client.ask("GET", "k") is None


@pytest.mark.script_limit
@pytest.mark.slow
async def test_short_scripts_share_time_limit_in_multi():
    """Each is too short for the clock of a script, and its work is done in C."""
    script = ("EVAL", "local s = ('x'):rep(1e5) for i = 1, 6 do s:upper() end", 1, "k")
    async with front_end() as at:
        *_, replies = await at.client.pipeline(("MULTI",), *[script] * 1000, ("EXEC",))
        assert replies[0] is None
        assert "timed out" in replies[-1]
        assert await at.client.ask(*script) is None


@pytest.mark.script_limit
@pytest.mark.slow
async def test_script_on_large_key_is_charged_only_actual_time(monkeypatch):
    monkeypatch.setattr(updates, "RANKED_MAX", 8000)
    source = "redis.call('zrange', KEYS[1], 0, 0) " * 3 + "return redis.call('zpopmin', KEYS[1])"
    async with front_end() as at:
        await at.client.ask("ZADD", "k", *[word for n in range(9000) for word in (n, f"m{n}")])
        assert await at.client.ask("EVAL", source, 1, "k") == [b"m0", b"0"]

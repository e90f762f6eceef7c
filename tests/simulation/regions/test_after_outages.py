"""Counters, sessions and scripts in a shared database after regions reconnect."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, AddScores
from dynamo.core.ids import encode_key
from dynamo.core.regions.changes import ShareRequest
from dynamo.errors import BadRequest
from dynamo.node.requests.scope import RequestScope
from tests.simulation.regions.globe import on_globe, options_of, redis
from tests.simulation.support.redis_clients import redis as run_commands

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

COUNT = """local hits = redis.call('incr', KEYS[1])
    if redis.call('pttl', KEYS[1]) < 0 then redis.call('pexpire', KEYS[1], 60000) end return hits"""
COUNT_AFTER_A_SET = """if redis.call('pttl', KEYS[1]) < 0 then
    redis.call('set', KEYS[1], 0, 'px', 60000) end return redis.call('incr', KEYS[1])"""


async def shared(globe, claims="each", deletes="lose"):
    await globe.link("eu", "us")
    asked = ShareRequest(
        bucket_type="redis", bucket="0", among=["eu", "us"], claims=claims, deletes=deletes
    )
    for name in asked.among:
        await globe.operate(name, lambda it: it.share(asked))
    await globe.serving("eu", "us")


def script(source, key):
    return f'EVAL "{" ".join(source.split())}" 1 {key}'


async def say(globe, node, command):
    [reply] = await run_commands(globe.world_of(node), node, command)
    return reply


async def everywhere(globe, command):
    """The reply that both regions give when each has all of the other."""
    globe.heal("eu", "us")
    await globe.wait("eu", "us")
    await globe.wait("us", "eu")
    [reply] = {await say(globe, node, command) for node in ("eu1", "us1")}
    return reply


async def hit(globe, node, window_s):
    if (hits := await say(globe, node, "INCR limit")) == 1:
        await say(globe, node, f"EXPIRE limit {window_s}")
    return hits


def test_rate_limit_windows_that_expired_during_outage_are_not_summed():
    async def story(globe):
        await shared(globe)
        globe.cut("eu", "us", Cut.REFUSE)
        for number in range(60):
            for node in ("eu1", "us1")[: 1 + (number > 4)]:
                assert await hit(globe, node, 4) <= 10
            await asyncio.sleep(0.4)
        globe.heal("eu", "us")
        after = []
        for _ in range(30):
            after.append(await hit(globe, "eu1", 4))
            await asyncio.sleep(0.4)
        assert max(after) <= 20

    on_globe(story)


@pytest.mark.parametrize("ahead_s", [2, 7])
def test_rate_limit_windows_expire_despite_clock_skew_between_regions(ahead_s):
    async def story(globe):
        for machine in globe._first.machines.values():
            machine.skew_ms = 1000 * ahead_s
        await shared(globe)
        hits = []
        for number in range(150):
            hits.append(await hit(globe, ("eu1", "us1")[number % 2], 5))
            await asyncio.sleep(0.2)
        assert max(hits) <= 5 * (5 + ahead_s + 1)

    on_globe(story)


@pytest.mark.parametrize("via", ["DEL", "SET", "HTTP", "HTTP with a context"])
def test_counter_reset_removes_only_observed_increments(via):
    async def story(globe):
        await shared(globe)
        await say(globe, "us1", "INCRBY visits 100")
        assert await everywhere(globe, "GET visits") == "100"
        globe.cut("eu", "us", Cut.REFUSE)
        if via.startswith("HTTP"):
            found = await globe.worlds["eu"].ask(
                "eu1", lambda api: api.datatypes.read(redis("visits"), NO_OPTIONS, RequestScope(5))
            )
            await globe.delete("eu1", redis("visits"), None if via == "HTTP" else found.context)
        else:
            await say(globe, "eu1", "DEL visits" if via == "DEL" else "SET visits 0")
        await say(globe, "us1", "INCRBY visits 20")
        assert await everywhere(globe, "GET visits") == "20"

    on_globe(story)


def test_key_size_does_not_grow_with_outages():
    async def story(globe):
        await shared(globe)
        sizes, stored = [], globe.worlds["eu"].node("eu1").stores.objects
        for _ in range(3):
            globe.cut("eu", "us", Cut.REFUSE)
            await asyncio.sleep(15)
            for node in ("eu1", "us1"):
                await globe.update(node, redis("hot"), AddInteger(Kind.STRING, 1))
            await everywhere(globe, "GET hot")
            sizes.append(len(stored.get(encode_key(redis("hot")))))
            await asyncio.sleep(300 if len(sizes) == 2 else 0)
        assert sizes[2] <= sizes[1]

    on_globe(story, options_of(10.0, heartbeat_interval_s=2.0))


@pytest.mark.parametrize("via", ["Redis", "HTTP"])
@pytest.mark.parametrize("has_crossed", [True, False])
def test_delete_wins_over_concurrent_set_but_not_later_set(via, has_crossed):
    async def story(globe):
        await shared(globe, deletes="win")
        if not has_crossed:
            globe.cut("eu", "us", Cut.REFUSE)
        await say(globe, "eu1", "SET session ann EX 3600")
        if has_crossed:
            await everywhere(globe, "GET session")
            globe.cut("eu", "us", Cut.REFUSE)
        await say(globe, "eu1", "SET session earlier EX 3600")
        await asyncio.sleep(1)
        if via == "HTTP":
            await globe.delete("us1", redis("session"))
        else:
            await say(globe, "us1", "DEL session")
        await say(globe, "eu2", "SET session later EX 3600")
        assert await everywhere(globe, "GET session") is None
        await say(globe, "eu1", "SET session bob")
        assert await everywhere(globe, "GET session") == "bob"

    on_globe(story)


def test_deletes_win_policy_is_rejected_outside_redis_databases():
    async def story(globe):
        await globe.link("eu", "us")
        asked = ShareRequest(bucket_type="default", bucket="b", among=["eu", "us"], deletes="win")
        with pytest.raises(BadRequest, match="only in Redis databases"):
            await globe.operate("eu", lambda it: it.share(asked))

    on_globe(story)


def test_only_conditional_scripts_are_rejected_outside_the_claims_region():
    async def story(globe):
        await shared(globe, claims="eu")
        assert await say(globe, "us1", script(COUNT, "limit")) == 1
        refusal = await say(globe, "us1", script(COUNT_AFTER_A_SET, "other"))
        assert "does not decide" in str(refusal)
        assert "unknown" not in str(refusal)
        assert await everywhere(globe, "EXISTS limit other") == 1

    on_globe(story)


def test_scripts_in_different_regions_do_not_conflict():
    async def story(globe):
        await shared(globe)

        async def limiter(node):
            replies = []
            for _ in range(100):
                replies.append(await say(globe, node, script(COUNT_AFTER_A_SET, "limit")))
                await asyncio.sleep(0.003)
            return replies

        for replies in await asyncio.gather(limiter("eu1"), limiter("us2")):
            assert [reply for reply in replies if not isinstance(reply, int)] == []
        assert await everywhere(globe, "GET limit") == "200"

    on_globe(story)


def test_deleted_key_is_garbage_collected_under_deletes_win_policy():
    async def story(globe):
        await shared(globe, deletes="win")
        await say(globe, "eu1", "SET session ann EX 3600")
        await everywhere(globe, "GET session")
        globe.cut("eu", "us", Cut.REFUSE)
        await say(globe, "eu1", "SET session saved EX 3600")
        await say(globe, "us1", "DEL session")
        assert await everywhere(globe, "GET session") is None
        await asyncio.sleep(60)
        replies = [await say(globe, "eu1", one) for one in ("KEYS *", "DBSIZE")]
        assert (replies, globe.holders(redis("session"))) == ([[], 0], [])

    on_globe(story)


@pytest.mark.parametrize("deletes", ["lose", "win"])
@pytest.mark.parametrize("why", ["eu is 2 s ahead", "us has the key's earlier value"])
def test_delete_removes_values_covered_by_context(deletes, why):
    async def story(globe):
        if why.startswith("eu"):
            for machine in globe._first.machines.values():
                machine.skew_ms = 2000
        await shared(globe, deletes=deletes)
        if why.startswith("us"):
            await say(globe, "eu1", "SET session old")
            await everywhere(globe, "GET session")
        globe.cut("eu", "us", Cut.REFUSE)
        await say(globe, "eu1", "DEL session")
        await say(globe, "eu1", "SET session ann")
        found = await globe.worlds["eu"].ask(
            "eu1", lambda api: api.datatypes.read(redis("session"), NO_OPTIONS, RequestScope(5))
        )
        await asyncio.sleep(0.5)
        await globe.delete("us1", redis("session"), found.context)
        assert await everywhere(globe, "GET session") is None

    on_globe(story)


def test_delete_of_unreplicated_key_survives_paused_link():
    async def story(globe):
        await shared(globe, deletes="win")
        globe.cut("eu", "us", Cut.REFUSE)
        await say(globe, "us1", "SET session ann")
        await globe.turn("eu", "us", "paused")
        await asyncio.sleep(40)
        await say(globe, "eu1", "DEL session")
        await asyncio.sleep(60)
        globe.heal("eu", "us")
        await globe.turn("eu", "us", "linked")
        assert await everywhere(globe, "GET session") is None

    on_globe(story)


@pytest.mark.parametrize("deletes", ["lose", "win"])
def test_unlock_does_not_release_unseen_lock_of_other_region(deletes):
    unlock = "if redis.call('get', KEYS[1]) == 'bob' then return redis.call('del', KEYS[1]) end"

    async def story(globe):
        await shared(globe, deletes=deletes)
        globe.cut("eu", "us", Cut.REFUSE)
        assert await say(globe, "eu1", "SET lock ann NX EX 600") == "OK"
        await asyncio.sleep(1)
        assert await say(globe, "us1", "SET lock bob NX EX 600") == "OK"
        assert await say(globe, "us1", script(unlock, "lock")) == 1
        await everywhere(globe, "GET lock")
        assert await say(globe, "eu1", "SET lock cat NX EX 600") is None

    on_globe(story)


def test_lock_script_based_on_hincrby_succeeds_in_only_one_region():
    source = """redis.call('hincrby', KEYS[1], 'bob', 1)
        if redis.call('hlen', KEYS[1]) == 1 then redis.call('pexpire', KEYS[1], 60000) return 1 end
        redis.call('hincrby', KEYS[1], 'bob', -1) return 0"""

    async def story(globe):
        await shared(globe, claims="eu")
        globe.cut("eu", "us", Cut.REFUSE)
        assert await say(globe, "eu1", script(source.replace("bob", "ann"), "lock")) == 1
        assert await say(globe, "us1", script(source, "lock")) != 1

    on_globe(story)


@pytest.mark.parametrize("via", ["Redis", "HTTP"])
def test_region_with_full_disks_can_delete_large_sorted_set(via):
    scores = AddScores(tuple((b"%d" % n, 1.0) for n in range(1000)), increments=True)

    async def story(globe):
        await shared(globe)
        await globe.update("us1", redis("board"), scores)
        await everywhere(globe, "ZCARD board")
        for machine in globe.worlds["eu"].machines.values():
            machine.disk.bytes_max = machine.disk.held_bytes + 2000
        await asyncio.sleep(2)  # a node looks at its disk once a second
        if via == "HTTP":
            await globe.delete("eu1", redis("board"))
        else:
            assert await say(globe, "eu1", "DEL board") == 1

    on_globe(story, excused=["failed to store a write"])

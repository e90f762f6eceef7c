"""Changing the options of a shared bucket that contains data."""

import asyncio

import pytest
from msgspec.structs import replace

from dynamo.core.datatypes.operations import SetText
from dynamo.core.regions.changes import ShareRequest
from dynamo.errors import BadRequest
from tests.simulation.regions.globe import CARTS, cart, on_globe, options_of, redis
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import RedisConnection

pytestmark = pytest.mark.simulation

KEY = cart("k")
ALL = ("eu", "us", "asia")
CALM = options_of(10.0)


async def share_again(globe, name, among=("eu", "us"), bucket_type=CARTS, **options):
    asked = ShareRequest(bucket_type=bucket_type, among=[*among], **options)
    return (await globe.operate(name, lambda it: it.share(asked))).shares[0]


def test_delete_policy_is_per_region_and_persists():
    async def story(globe):
        async def deletes_in(name, **options):
            return (
                await share_again(globe, name, bucket_type="redis", claims="each", **options)
            ).deletes

        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="redis", claims="each")
        await globe.update("eu1", redis("k"), SetText(b"before"))
        assert await deletes_in("eu", deletes="win") == "win"
        assert await deletes_in("eu") == "win"
        assert await deletes_in("us") == "lose"
        await globe.update("us1", redis("k"), SetText(b"after"))
        await globe.wait("us", "eu")
        assert (await globe.content("eu1", redis("k"))).value == b"after"
        assert await deletes_in("eu", deletes="lose") == "lose"

    on_globe(story, CALM)


@pytest.mark.slow
@pytest.mark.parametrize("length", [3, 3000], ids=["small", "chunked"])
def test_only_the_region_that_wrote_a_list_can_pop_it_after_unsharing(length):
    async def story(globe):
        await globe.found("eu", start=push_jobs)
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="each")
        await globe.wait("eu", "us")
        for name in ("eu", "us"):
            unshare = ShareRequest(bucket_type="redis", bucket="0")
            await globe.operate(name, lambda it, unshare=unshare: it.share(unshare))
        await asyncio.sleep(3)
        eu = RedisConnection(globe.worlds["eu"], "eu1")
        us = RedisConnection(globe.worlds["us"], "us1")
        assert await eu.ask("LPOP jobs") == ["0"]
        for change in ("LPOP jobs", "RPOP jobs 2", "LTRIM jobs 1 -1", "RPUSH jobs" + " x" * 500):
            [reply] = await us.ask(change)
            assert reply.startswith("UNSUPPORTED this list was copied"), reply
        assert await us.ask("LLEN jobs", "RPUSH own a b", "LPOP own") == [length, 2, "a"]
        assert await us.ask("RENAME jobs taken", "LPOP taken") == ["OK", "0"]

    async def push_jobs(world):
        await world.start_all()
        push = ("RPUSH", "jobs", *map(str, range(length)))
        assert await RedisConnection(world, "eu1").ask(push) == [length]

    on_globe(story, CALM)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["restart", "full disk"])
def test_list_written_after_unsharing_is_not_mistaken_for_a_copy(fault):
    """A restarted node writes with a new actor, and a full one with an actor for just this key."""

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="each")
        for name in ("eu", "us"):
            unshare = ShareRequest(bucket_type="redis", bucket="0")
            await globe.operate(name, lambda it, unshare=unshare: it.share(unshare))
        await asyncio.sleep(3)
        world = globe.worlds["us"]
        first = primaries(world.node("us1"), redis("jobs"))[0]
        if fault == "restart":
            world.crash(first)
            await world.start(first)
        else:
            world.machines[first].disk.full = True
        us = RedisConnection(world, first)
        pushed = []
        for job in map(str, range(20)):
            [reply] = await us.ask(f"RPUSH jobs {job}")
            if isinstance(reply, int):
                pushed.append(job)
            await asyncio.sleep(0.1)
        assert len(pushed) > 10
        for job in pushed:
            assert await us.ask("LPOP jobs") == [job]

    on_globe(story, CALM, excused=["failed to store a write"])


def test_new_redis_share_requires_a_delete_policy():
    async def story(globe):
        await globe.link("eu", "us")
        for name in ("eu", "us"):
            with pytest.raises(BadRequest, match="--deletes win"):
                await share_again(globe, name, bucket_type="redis", claims="each")
            assert not (await globe.status(name)).shares
            await share_again(globe, name, bucket_type="redis", claims="each", deletes="win")
        assert (await share_again(globe, "eu")).deletes == "lose"

    on_globe(story, CALM)


@pytest.mark.slow
@pytest.mark.parametrize("us_does", ["nothing", "the same", "remove"])
def test_dropped_region_can_be_readded_until_tombstones_may_be_collected(us_does):
    async def story(globe):
        await globe.link(*ALL)
        await globe.share(*ALL)
        asked = ShareRequest(bucket_type=CARTS, among=["eu", "us"])
        assert "with asia" in (await globe.operate("eu", lambda it: it.share(asked))).warning
        await globe.put("eu1", KEY, "meanwhile")
        if us_does == "nothing":
            await share_again(globe, "eu", ALL)
            await globe.wait("eu", "asia")
            assert await globe.shown("asia1", KEY) == {"meanwhile"}
            return
        await (
            globe.turn("us", "asia", "removed") if us_does == "remove" else share_again(globe, "us")
        )
        with pytest.raises(BadRequest, match="may hold deleted values"):
            await share_again(globe, "eu", ALL)

    on_globe(story, CALM)


@pytest.mark.slow
def test_replacing_paused_claims_region_requires_explicit_request():
    async def story(globe):
        await globe.link("eu", "us")
        database = {"bucket_type": "redis", "bucket": "0", "among": ["eu", "us"]}
        await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="eu")
        globe.cut("eu", "us")
        await globe.turn("us", "eu", "paused")
        moved = ShareRequest(**database, claims="us")
        with pytest.raises(BadRequest, match="second holder"):
            await globe.operate("us", lambda it: it.share(moved))
        await globe.operate("us", lambda it: it.share(replace(moved, even_if_paused=True)))
        claim = SetText(b"me", only_if="missing")
        assert (await globe.update("us1", redis("lock"), claim)).number == 1

        globe.heal("eu", "us")
        await globe.turn("us", "eu", "linked")
        await globe.wait("us", "eu")
        await asyncio.sleep(3)
        assert "both eu and us decide" in (await globe.status("eu")).shares[0].problem
        await globe.operate("eu", lambda it: it.share(moved))
        await asyncio.sleep(3)
        assert not (await globe.status("eu")).shares[0].problem

    on_globe(story, CALM)


def test_sharing_an_ordered_database_warns_once():
    async def story(globe):
        await globe.link("eu", "us")
        asked = ShareRequest(bucket_type="redis", among=["eu", "us"], claims="each", deletes="win")
        first, again = [await globe.operate("eu", lambda it: it.share(asked)) for _ in range(2)]
        assert first.warning.startswith("merging-database:")
        assert not again.warning

    on_globe(story, CALM)

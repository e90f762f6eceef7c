"""Deletes of counters whose context names writes that the key's replicas do not have."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Delete
from dynamo.core.encoding.codec import CounterContext, decode_context
from dynamo.core.values import Value
from dynamo.errors import RequestError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.regions.globe import on_globe, redis
from tests.simulation.support.redis_clients import RedisConnection
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = redis("k")
DATABASE = {"bucket_type": "redis", "bucket": "0", "claims": "each"}


def add(number):
    return AddInteger(Kind.STRING, number)


async def count_five_in_eu(globe, *, is_cut):
    """Share a database, and return the context of a counter in it."""
    await globe.link("eu", "us")
    await globe.share("eu", "us", **DATABASE)
    if is_cut:
        globe.cut("eu", "us")
    await globe.update("eu1", KEY, add(5))
    view = await globe.worlds["eu"].ask(
        "eu1", lambda api: api.objects.get(KEY, NO_OPTIONS, RequestScope(5.0))
    )
    return decode_context(view.context)


async def numbers_after_healing(globe):
    globe.heal("eu", "us")
    await globe.wait("eu", "us")
    await globe.wait("us", "eu")
    return [await globe.number(at, KEY) for at in ("eu1", "us1")]


def test_http_delete_of_a_redis_key_is_refused_until_its_context_has_arrived():
    async def story(globe):
        context = await count_five_in_eu(globe, is_cut=True)
        with pytest.raises(RequestError, match="no reachable replica") as refused:
            await globe.delete("us1", KEY, context)
        assert refused.value.definite
        await globe.update("eu1", KEY, add(2))
        assert await numbers_after_healing(globe) == [7, 7]
        globe.cut("eu", "us")
        await globe.delete("us1", KEY, context)
        await globe.update("eu1", KEY, add(1))
        assert await numbers_after_healing(globe) == [1, 1]

    on_globe(story)


@pytest.mark.parametrize(
    ("command", "is_marked"),
    [
        ("INCR k", True),
        ("HINCRBY k f 1", True),
        ("ZINCRBY k 1 m", True),
        ("SET k session", False),
        ("HSET k f session", False),
        pytest.param("HSET k " + " ".join(map(str, range(6000))), True, id="large hash"),
        pytest.param("SADD k " + " ".join(map(str, range(3000))), False, id="large set"),
    ],
)
def test_context_of_a_redis_key_is_marked_if_it_may_cover_increments(command, is_marked):
    """A logout, which has an unmarked context, thus succeeds while the link is down."""

    async def scenario(world):
        await world.start_all()
        await RedisConnection(world, "n1").ask(command)
        view = await world.ask(
            "n1", lambda api: api.objects.get(KEY, NO_OPTIONS, RequestScope(5.0))
        )
        context = decode_context(view.context)
        assert isinstance(context, CounterContext) is is_marked
        as_object = RequestOptions(as_object=True)
        await world.ask(
            "n1",
            lambda api: api.objects.put(
                KEY, Value(body=b"x"), context, as_object, RequestScope(5.0)
            ),
        )

    in_world(1, WorldOptions(nodes=3, partitions=8), scenario)


def test_delete_succeeds_after_its_context_was_collected_in_all_regions():
    async def story(globe):
        context = await count_five_in_eu(globe, is_cut=False)
        await globe.delete("eu1", KEY, context)
        await globe.collected(KEY)
        await globe.delete("us1", KEY, context)
        await globe.update("us1", KEY, add(1))
        await globe.delete("us1", KEY, context)
        assert await numbers_after_healing(globe) == [1, 1]

    on_globe(story)


@pytest.mark.parametrize(("deleting", "updating", "left"), [("eu1", "us1", 0), ("us1", "eu1", 2)])
def test_regions_with_different_delete_policies_converge(deleting, updating, left):
    async def story(globe):
        await count_five_in_eu(globe, is_cut=False)
        await globe.share("eu", "us", at=["eu"], deletes="win", **DATABASE)
        await globe.wait("eu", "us")
        globe.cut("eu", "us")
        await asyncio.sleep(1.0)
        await globe.update(deleting, KEY, Delete())
        await globe.update(updating, KEY, add(2))
        assert await numbers_after_healing(globe) == [left, left]
        await globe.update(updating, KEY, add(1))
        assert await numbers_after_healing(globe) == [left + 1, left + 1]

    on_globe(story)

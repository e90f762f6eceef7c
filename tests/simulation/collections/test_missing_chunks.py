"""A primary that lacks chunks of a large collection still retains and accepts writes."""

import asyncio

import pytest

from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.values import Value
from dynamo.node.requests.scope import RequestScope
from tests.simulation.collections.chunked_hash import (
    DAMAGE,
    KEY,
    replicas,
    rot,
    rows_at,
    settled,
    story,
    values,
)
from tests.simulation.support.chunks import small_chunks
from tests.simulation.support.copies import copies_by_node
from tests.simulation.support.redis_clients import redis

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

WRITES = {
    "put beside": lambda objects, _: objects.put(
        KEY, Value(body=b"v"), None, RequestOptions(as_object=True), RequestScope(5)
    ),
    "put over": lambda objects, seen: objects.put(
        KEY, Value(body=b"v"), seen, RequestOptions(as_object=True), RequestScope(5)
    ),
    "delete": lambda objects, seen: objects.delete(KEY, seen, NO_OPTIONS, RequestScope(5)),
    "touch": lambda objects, _: objects.touch(KEY, RequestOptions(ttl_s=999), RequestScope(5)),
}


@pytest.fixture(autouse=True)
def few_members_are_many():
    with small_chunks(16, 4, 2**15):
        yield


@pytest.mark.parametrize("write", WRITES)
def test_whole_object_write_needs_no_local_chunks(write):
    @story(excused=DAMAGE)
    async def _(world):
        at, other, _ = replicas(world)
        view = await world.ask(at, lambda api: api.objects.get(KEY, NO_OPTIONS, RequestScope(5)))
        before = copies_by_node(world, KEY)[other]
        rot(world, at, rows_at(world, at))
        world.node(at).chunks.store.cache.__init__()
        await world.ask(at, lambda api: WRITES[write](api.objects, view.state.context()))
        world.crash(at)  # a start finds the damage
        await world.start_all()
        await settled(world)
        assert copies_by_node(world, KEY).get(other) != before


def test_damaged_copy_is_kept_while_possible_chunk_source_is_down():
    @story(excused=["damaged chunk detected"])
    async def _(world):
        world.crash("n3")
        await asyncio.sleep(8)
        before = rows_at(world, "n1")
        assert await redis(world, "n1", "HSET h f1 1") == [0]
        acknowledged, _ = copies_by_node(world, KEY)["n1"]
        world.crash("n1")
        world.crash("n2")
        rot(world, "n1", {*rows_at(world, "n1")} - {*before})
        await asyncio.gather(world.start("n1"), world.start("n3"))
        await asyncio.sleep(20)
        assert copies_by_node(world, KEY)["n1"][0] == acknowledged
        await world.start_all()
        await settled(world)
        assert sum(await values(world, "n1")) == 1

"""Deletes that find no value while some nodes are unreachable."""

import asyncio
from itertools import product

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.values import Value
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

FIVE = WorldOptions(nodes=5, partitions=16)
BUCKET = Bucket(b"default", b"sessions")
KEYS = [Key(*BUCKET, b"k%d" % number) for number in range(30)]


async def put(world, key):
    value = Value(body=b"v", modified_at_ms=world.node("n1").wall_ms())
    await world.ask(
        "n1", lambda api: api.objects.put(key, value, None, RequestOptions(), RequestScope(5.0))
    )


async def delete(world, key, **options):
    asked = RequestOptions(**options)
    return await world.ask(
        "n3", lambda api: api.objects.delete(key, None, asked, RequestScope(5.0))
    )


@pytest.mark.parametrize(("cut", "w"), [(Cut.REFUSE, 3), (Cut.STALL, 2)])
@pytest.mark.parametrize(("properties", "is_kept"), [({"allow_mult": False}, False), ({}, True)])
def test_delete_on_majority_side_removes_unseen_value_only_if_the_newest_write_wins(
    cut, w, properties, is_kept
):
    async def create_and_delete(world, key):
        await put(world, key)
        await asyncio.sleep(0.01)
        result = await delete(world, key, w=w)
        assert (result.was_there, result.is_precautionary) == (False, True)

    async def scenario(world):
        await world.start_all()
        await world.call("n3", lambda node: node.bucket_properties.change(BUCKET, properties))
        await asyncio.sleep(2)
        for one, other in product(world.names[:2], world.names[2:]):
            world.network.cut(one, other, cut)
            world.network.cut(other, one, cut)
        await asyncio.sleep(1)
        await asyncio.gather(*(create_and_delete(world, key) for key in KEYS))
        world.network.heal_all()
        await asyncio.sleep(15)
        everyone = RequestOptions(r=3)
        for key in KEYS:
            view = await world.ask(
                "n4", lambda api, key=key: api.objects.get(key, everyone, RequestScope(5.0))
            )
            assert view.exists == is_kept

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize(
    ("properties", "down", "is_stored"),
    [
        ({}, ["n5"], False),
        ({"w": 1, "dw": 1}, ["n5"], True),
        ({"pw": 2}, ["n4", "n5"], False),
        ({"sloppy_quorum": False}, ["n4", "n5"], False),
    ],
)
def test_tombstone_is_stored_only_if_absent_nodes_form_a_quorum(properties, down, is_stored):
    async def scenario(world):
        await world.start_all()
        await world.call("n3", lambda node: node.bucket_properties.change(BUCKET, properties))
        for name in down:
            world.crash(name)
        await asyncio.sleep(3)
        view = world.node("n3").view
        key = next(key for key in KEYS if len({*down} & {*view.primaries(encode_key(key))}) == 1)
        assert (await delete(world, key)).is_precautionary == is_stored

    in_world(1, FIVE, scenario)

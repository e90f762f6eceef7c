"""A plain SET bypasses the first primary, but is still ordered with other updates of its key."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.api.api import Api
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, SetText, Update
from dynamo.core.ids import Key
from tests.simulation.support.asking import content
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = Key(b"redis", b"0", b"k")
THREE = WorldOptions(nodes=3, partitions=8)


async def apply(api, operation, asked=NO_OPTIONS):
    (result,) = await api.datatypes.update(KEY, Update((operation,)), asked, 4.0)
    return result.number


@pytest.mark.parametrize("asked", [NO_OPTIONS, RequestOptions(r=1, w=1, dw=1)])
def test_update_through_any_node_sees_preceding_set(asked):
    async def scenario(world):
        await world.start_all()
        apis = [Api(world.node(name)) for name in world.names]
        for number in range(0, 90, 10):
            await apply(apis[number % 3], SetText(b"%d" % number), asked)
            assert await apply(apis[number // 30], AddInteger(Kind.STRING, 1), asked) == number + 1

    in_world(1, THREE, scenario)


def test_concurrent_sets_converge_on_all_nodes():
    async def scenario(world):
        await world.start_all()
        apis = [Api(world.node(name)) for name in world.names]
        for turn in range(5):
            texts = [b"%d.%d" % (turn, at) for at in range(6)]
            await asyncio.gather(*map(apply, apis * 2, map(SetText, texts)))
            (shown,) = {(await content(api, KEY)).value for api in apis}
            assert shown in texts

    in_world(1, THREE, scenario)

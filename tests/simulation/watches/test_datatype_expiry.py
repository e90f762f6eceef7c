"""The incarnations of a data type expire separately, which changes it without any write."""

import asyncio

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.world import WorldOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.watches.scene import Scene

pytestmark = pytest.mark.simulation

CLUSTER = ClusterConfig(bucket_types={"watched": {"datatype": "set"}})


@pytest.mark.parametrize("is_merged", [False, True])
@pytest.mark.parametrize("lasting_ttl_s", [0, 1000])
def test_watch_drops_the_members_of_an_incarnation_that_expires(lasting_ttl_s, is_merged):
    async def run(world):
        serve_clients(world)
        await world.start_all()
        await asyncio.sleep(1)
        scene = Scene(world)
        one, other, _ = scene.primaries
        scene.cut_off(one, scene.others[0])
        await asyncio.sleep(3)
        await scene.ask(one, "POST", "datatypes/k?ttl_s=10", {"add": "brief"})
        await scene.ask(other, "POST", f"datatypes/k?ttl_s={lasting_ttl_s}", {"add": "lasting"})
        await scene.heal(wait_s=6)
        if is_merged:  # an update stores both incarnations in one sibling
            await scene.ask(other, "POST", "datatypes/k", {"add": "lasting"})
        with application(world):
            watch = await scene.watch(other)
            await asyncio.sleep(5)
        values = [event["value"] for event in watch.events if "key" in event]
        assert values == [["brief", "lasting"], ["lasting"]]

    in_world(1, WorldOptions(nodes=5, partitions=8, cluster=CLUSTER), run)

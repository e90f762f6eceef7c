"""Strict conditional writes just after a move has changed their coordinator."""

import asyncio

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Key, encode_key
from dynamo.core.rebalancing.changes import MembershipChanges
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S
from tests.simulation.swarm.conditions.clients import with_bucket_types
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.simulation.swarm.conditions.races import RACE_TYPES

pytestmark = pytest.mark.simulation

OPTIONS = with_bucket_types(
    WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0)), RACE_TYPES
)


async def start_with_keys_of_n5(world):
    await world.start_all()
    await asyncio.sleep(SETTLED_S + 1)
    keys = (Key(b"race-strict", b"b", b"k%d" % number) for number in range(99))
    return [key for key in keys if coordinator_of(world, key) == "n5"]


def coordinator_of(world, key):
    return world.node("n5").view.primaries(encode_key(key))[0]


async def move_keys_off_n5(world):
    await change_membership(world, MembershipChanges(weight={"n5": 0}))
    views = [node.view for node in world.running_nodes()]
    await until(lambda: all("n5" not in view.ring.owners() for view in views), within_s=60)


async def create(world, key, query=""):
    node, headers = coordinator_of(world, key), {"Content-Type": "text/plain", "If-None-Match": "*"}
    return (await HttpPorts(world).ask(node, "PUT", path_of(key) + query, headers, b"x")).status


def test_strict_write_after_rebalance_succeeds_with_slow_links():
    async def scenario(world):
        key, *_ = await start_with_keys_of_n5(world)
        await move_keys_off_n5(world)
        for link in world.network.links_among(world.machines):
            link.base_s = 0.55
        assert [await create(world, key, "?timeout=7000") for _ in range(2)] == [204, 412]

    in_world(1, OPTIONS, scenario)


def test_strict_write_after_rebalance_succeeds_if_old_coordinator_has_full_disk():
    async def scenario(world):
        key, *_ = await start_with_keys_of_n5(world)
        disk = world.machines["n5"].disk
        disk.bytes_max = disk.held_bytes
        await move_keys_off_n5(world)
        assert [await create(world, key) for _ in range(2)] == [204, 412]

    in_world(1, OPTIONS, scenario)


@pytest.mark.slow
def test_deleted_key_can_be_recreated_after_rebalance_while_node_is_down():
    async def scenario(world):
        key, *_ = await start_with_keys_of_n5(world)
        assert await create(world, key) == 204
        assert (await HttpPorts(world).ask("n1", "DELETE", path_of(key))).status == 204
        await asyncio.sleep(100)
        await move_keys_off_n5(world)
        [unrelated] = {*world.names} - {"n5", *world.node("n5").view.primaries(encode_key(key))}
        world.crash(unrelated)
        assert await create(world, key) == 204

    in_world(1, OPTIONS, scenario)

"""Both sides of a network partition remove nodes: the smaller side stops and keeps its data."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.lineage import ID_BYTES
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.storage.disk.lineage import detached_lineage
from tests.simulation.support.accidents import startup_refusal
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import RESOLVED_S_MAX, remove, split

pytestmark = [pytest.mark.simulation, pytest.mark.core]

KEYS = [key_of(f"k{number}") for number in range(12)]
R1, W1 = ReadQuorum(n=3, r=1, notfound_ok=False), WriteQuorum(n=3, w=1)


def serving(world):
    return [name for name in world.names if world.machines[name].is_serving]


async def after_the_heal(world, stays, stops, removed):
    """Side `stays` removes all of `stops`, which removes `removed`. Both sides accept a write."""
    await world.start_all()
    for key in KEYS:
        await put(world, "n1", key, "old", WriteQuorum(n=3, w=3))
    split(world, stays, stops)
    await remove(world, stops[0], removed)
    await remove(world, stays[0], stops)
    await asyncio.sleep(3)
    for side in (stays, stops):
        await put(world, side[0], key_of("split"), side[0], W1)
    world.network.heal_all()
    await until(lambda: serving(world) == stays, within_s=RESOLVED_S_MAX, every_s=0.5)
    for side, other in ((stays, stops), (stops, stays)):
        assert world.node(side[0]).gate.split_brain_nodes
        assert set(world.node(side[0]).gate.split_brain_nodes) <= set(other)


@pytest.mark.slow
def test_half_stopped_by_mutual_removal_serves_its_data_after_detach():
    async def scenario(world):
        await after_the_heal(world, ["n1", "n3"], ["n2", "n4"], removed=["n1", "n3"])
        for name in ("n2", "n4"):
            world.crash(name)
            lineage = world.machines[name].lineage
            lineage.write(detached_lineage(lineage.read(), world.rng(name).randbytes(ID_BYTES)))
            await world.start(name)
        await asyncio.sleep(15)
        assert serving(world) == world.names
        for at in ("n1", "n2"):
            assert seen_in(await get(world, at, key_of("split"), R1)).values == {at}

    in_world(1, WorldOptions(nodes=4, partitions=8), scenario)


@pytest.mark.slow
def test_removed_nodes_cannot_shut_down_the_nodes_that_removed_them():
    async def scenario(world):
        stays = ["n3", "n4", "n5"]
        await after_the_heal(world, stays, ["n1", "n2"], removed=["n3", "n4"])
        for name in world.names:
            world.crash(name)
            await world.start(name)
        await asyncio.sleep(5)
        assert serving(world) == stays
        assert "Mutual removal" in startup_refusal(world.machines["n1"])
        for key in KEYS:
            assert seen_in(await get(world, "n3", key, R1)).values == {"old"}

    in_world(1, WorldOptions(nodes=5, partitions=8), scenario)


def test_partitioned_groups_merge_if_each_removed_only_a_dead_node():
    async def scenario(world):
        await world.start_all()
        world.retire("n5")
        world.retire("n6")
        split(world, ["n1", "n2"], ["n3", "n4"])
        await remove(world, "n1", ["n5"])
        await remove(world, "n3", ["n6"])
        await world.heal_all()
        assert serving(world) == ["n1", "n2", "n3", "n4"]

    in_world(1, WorldOptions(nodes=6, partitions=8), scenario)


def test_mutual_removal_of_nodes_without_ring_partitions_is_not_split_brain():
    """This happens when two nodes leave concurrently, and each side learns of only one."""

    async def scenario(world):
        await world.start_all()
        for _ in range(2):
            await world.start(world.add_machine(weight=0))
        await asyncio.sleep(5)
        split(world, ["n1", "n2", "n4"], ["n3", "n5"])
        await remove(world, "n1", ["n5"])
        await remove(world, "n3", ["n4"])
        for name in ("n4", "n5"):  # a node that has left stops soon, but that is detected later
            world.pause(name)
        world.network.heal_all()
        await until(lambda: "n3" in world.node("n1").view.reachable, within_s=30, every_s=0.1)
        for name in ("n1", "n2", "n3"):
            assert not world.node(name).gate.split_brain_nodes

    in_world(1, WorldOptions(nodes=3, partitions=8), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("has_own_removal", [False, True])
def test_stopped_node_rejoins_only_if_its_rival_knows_all_its_removals(has_own_removal):
    async def scenario(world):
        async def retire(at, names):
            async def publish(node):
                for name in names:
                    record = replace(node.view.my_record, node_id=name)
                    node.view.publish_member_record(record.as_removed())

            await world.call(at, publish)
            await asyncio.sleep(5)

        await world.start_all()
        await retire("n1", [f"old-{number}" for number in range(260)])
        split(world, ["n1", "n2"], ["n3"])
        await retire("n3", ["zed"] if has_own_removal else [])
        world.crash("n3")
        world.network.heal_all()
        lineage = world.machines["n3"].lineage
        reason = 'n3 and n1 are in two groups of nodes. See "Removed on both sides" in the manual'
        lineage.write(replace(lineage.read(), shut_out=reason))
        await world.start("n3")
        await asyncio.sleep(3)
        assert "n3" not in serving(world)
        world.crash("n3")
        await world.start("n3")
        await asyncio.sleep(5)
        assert ("n3" in serving(world)) != has_own_removal

    in_world(1, WorldOptions(nodes=3, partitions=8), scenario)

"""A node that lost its disk does not count towards read quorums until it is rebuilt."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import QuorumError
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]

W2 = WriteQuorum(n=3, w=2, sloppy=False)
R2 = ReadQuorum(n=3, r=2, sloppy=False)
KEY = key_of("k")


def cut(world, one, other):
    world.network.cut(one, other, Cut.DROP)
    world.network.cut(other, one, Cut.DROP)


@pytest.mark.parametrize("before", ["", "old"])
def test_wiped_node_does_not_count_towards_read_quorum(before):
    """With R + W > N, a read must not miss the write even if one of its two copies is gone."""

    async def scenario(world):
        await world.start_all()
        wiped, keeper, behind = primaries(world.node("n1"), KEY)
        context = None
        if before:
            await put(world, wiped, KEY, before, WriteQuorum(n=3, w=3, sloppy=False))
            context = seen_in(await get(world, wiped, KEY, R2)).context
        cut(world, behind, wiped)
        cut(world, behind, keeper)
        await asyncio.sleep(3)
        await put(world, wiped, KEY, "v", W2, context=context)
        world.crash(wiped)
        world.wipe(wiped)
        world.crash(keeper)  # before it can repair the other replicas
        world.network.heal_all()
        await world.start(wiped)
        await asyncio.sleep(15)
        for name in (wiped, behind):
            with pytest.raises(QuorumError):
                await get(world, name, KEY, R2)
        await world.start(keeper)
        await until(lambda: world.node(wiped).stores.rebuild.has_all_data, within_s=60.0)
        for name in world.names:
            assert seen_in(await get(world, name, KEY, R2)).values == {"v"}

    settings = replace(WorldOptions().settings, hinted_handoff=False)
    in_world(1, WorldOptions(nodes=3, seeds=3, settings=settings), scenario)


def test_wiped_node_counts_toward_quorum_immediately_if_anti_entropy_is_disabled():
    async def scenario(world):
        await world.start_all()
        wiped, *others = primaries(world.node("n1"), KEY)
        world.crash(wiped)
        world.wipe(wiped)
        await world.start_all()
        all_three = ReadQuorum(n=3, r=3, sloppy=False)
        assert seen_in(await get(world, others[0], KEY, all_three)).values == frozenset()

    settings = replace(WorldOptions().settings, anti_entropy=False)
    in_world(1, WorldOptions(nodes=3, settings=settings), scenario)


def test_missing_key_reads_as_not_found_after_rebuild():
    async def scenario(world):
        await world.start_all()
        wiped, *others = primaries(world.node("n1"), KEY)
        world.crash(wiped)
        world.wipe(wiped)
        await world.start_all()
        all_three = ReadQuorum(n=3, r=3, sloppy=False)
        await until(lambda: world.node(wiped).stores.rebuild.has_all_data, within_s=60.0)
        assert seen_in(await get(world, others[0], KEY, all_three)).values == frozenset()

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.slow
def test_pending_rebuild_survives_restart():
    async def scenario(world):
        await world.start_all()
        wiped, keeper, _ = primaries(world.node("n1"), KEY)
        world.crash(wiped)
        world.wipe(wiped)
        world.crash(keeper)
        await world.start(wiped)
        await asyncio.sleep(15)
        assert not world.node(wiped).stores.rebuild.has_all_data
        await world.stop(wiped)
        await world.start(wiped)
        await asyncio.sleep(15)
        assert not world.node(wiped).stores.rebuild.has_all_data
        await world.start(keeper)
        await until(lambda: world.node(wiped).stores.rebuild.has_all_data, within_s=60.0)

    in_world(1, WorldOptions(nodes=3, seeds=3), scenario)


def test_new_and_restarted_nodes_do_not_need_rebuild():
    async def scenario(world):
        await world.start_all()
        assert all(node.stores.rebuild.has_all_data for node in world.running_nodes())
        world.crash("n2")
        await world.start_all()
        assert all(node.stores.rebuild.has_all_data for node in world.running_nodes())

    in_world(1, WorldOptions(nodes=3), scenario)


def test_wiped_node_reaches_seeds_as_soon_as_it_has_joined():
    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        world.wipe("n3")
        await world.start_all()
        assert world.node("n3").view.reachable == set(world.names)

    settings = replace(WorldOptions().settings, heartbeat_interval_s=5.0)
    in_world(1, WorldOptions(settings=settings), scenario)

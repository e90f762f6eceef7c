"""Large clusters start, converge and change membership at a constant cost per node."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from tests.search import sized
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

NODES = sized(27, thorough=100)

KEYS = [key_of(f"k{number}") for number in range(50)]


async def start_cluster(world):
    await asyncio.gather(*map(world.start, world.names))
    await settled(world)


async def settled(world):
    await until(
        lambda: (
            len(world.view_hashes()) == 1
            and all(node.is_serving for node in world.running_nodes())
            and not world.describe_disagreements()
        ),
        within_s=60,
        every_s=0.5,
    )


async def requests_per_s(world, for_s=10):
    """The median node's idle request rate. A shorter period would depend on which jobs are due."""
    before = [node.links.peers.requests_out for node in world.running_nodes()]
    await asyncio.sleep(for_s)
    sent = [
        n.links.peers.requests_out - was
        for n, was in zip(world.running_nodes(), before, strict=True)
    ]
    return sorted(sent)[len(sent) // 2] / for_s


@pytest.mark.slow
def test_large_cluster_changes_membership_at_constant_cost_per_node():
    async def few(world):
        await start_cluster(world)
        return await requests_per_s(world)

    async def many(world):
        await start_cluster(world)
        assert len(world.node("n1").ring.nodes) == NODES
        cost = await requests_per_s(world)
        await asyncio.gather(*(put(world, "n9", key, "v", WriteQuorum(n=3, w=2)) for key in KEYS))
        world.retire("n20")
        await change_membership(world, MembershipChanges(dead=["n20"], leave=["n23"]))
        await asyncio.gather(*(world.start(world.add_machine()) for _ in range(3)))
        await until(lambda: world.node("n1").view.is_removed("n23"), within_s=60)
        world.retire("n23")
        await settled(world)
        assert set(world.node("n26").ring.nodes) == set(world.names)
        for key in KEYS:
            state = await get(world, f"n{NODES + 2}", key, ReadQuorum(n=3, r=2, sloppy=False))
            assert seen_in(state).values == {"v"}
        return cost

    of_17 = in_world(1, WorldOptions(nodes=17), few)
    assert in_world(1, WorldOptions(nodes=NODES, partitions=256), many) <= 1.2 * of_17


@pytest.mark.slow
def test_paused_node_is_suspected_by_all_with_rotating_heartbeats():
    async def scenario(world):
        await start_cluster(world)
        others = [name for name in world.names if name != "n7"]
        changes = sum(node.links.heartbeats.changes for node in world.running_nodes())
        await asyncio.sleep(4)
        assert changes == sum(node.links.heartbeats.changes for node in world.running_nodes())
        world.pause("n7")
        await until(lambda: all(world.peer_status(n, "n7") != "up" for n in others), within_s=5)
        world.resume("n7")
        await settled(world)

    in_world(1, WorldOptions(nodes=20), scenario)


@pytest.mark.slow
def test_sentinels_detect_restart_quickly_despite_infrequent_polls():
    async def scenario(world):
        def all_name(count):
            return all(
                len(node.redis_addresses.ready_addresses()) == count
                for node in world.running_nodes()
            )

        for machine in world.machines.values():
            machine.settings = {"redis_port": 6379}
        await start_cluster(world)
        await until(lambda: all_name(18), within_s=3, every_s=0.5)
        await asyncio.sleep(3)
        assert await requests_per_s(world, for_s=6) < 32  # 17 of them are heartbeats
        world.crash("n7")
        await asyncio.sleep(1.5)
        assert all_name(17)
        await world.start("n7")
        await until(lambda: all_name(18), within_s=4, every_s=0.5)

    in_world(1, WorldOptions(nodes=18), scenario)


@pytest.mark.slow
def test_new_node_stops_querying_seeds_once_it_knows_cluster():
    async def scenario(world):
        await start_cluster(world)
        await world.start(name := world.add_machine())
        await until(lambda: world.machines[name].is_serving, within_s=10)
        assert len(world.node(name).links.seeds) == 18
        assert len(world.node(name).links.gossip.synced_peers) < 9

    in_world(1, WorldOptions(nodes=18, seeds=18), scenario)


@pytest.mark.slow
def test_large_cluster_redials_silent_node_at_about_heartbeat_rate():
    async def scenario(world):
        await start_cluster(world)
        peers = world.node("n1").links.peers
        world.pause("n7")
        await asyncio.sleep(40)
        before = peers.dials
        await asyncio.sleep(20)
        assert 3 <= peers.dials - before <= 7
        world.resume("n7")
        await settled(world)

    settings = replace(WorldOptions().settings, heartbeat_interval_s=4.0, gossip_interval_s=4.0)
    in_world(1, WorldOptions(nodes=18, settings=settings), scenario)

"""Duplicate node ids: the second machine is rejected, or both report it if both have joined."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import RPC_PORT, World, WorldOptions, until
from dynamo.core.ids import Address, NodeId
from dynamo.node.placement.rebalance_driver import RebalanceDriver
from tests.search import sized
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

REFUSED_S_MAX = 12.0
"""The time within which a rejected node stops."""

TWICE = "another process is running with this node_id; stop one of them"


def rpc(name: str) -> str:
    return str(Address(name, RPC_PORT))


def seen_twice(world: World, at: str) -> dict[object, object]:
    """The duplicate node ids that the node on machine `at` has detected."""
    return dict(world.node(at).reports.own.duplicate_node_ids())


def incarnation(world: World, at: str, node: str) -> int:
    record = world.node(at).view.membership.get(NodeId(node))
    assert record is not None
    return record.incarnation


@pytest.mark.parametrize("of", ["n1", "n3"])
@pytest.mark.parametrize("copied", [False, True])
def test_duplicate_of_running_node_is_rejected_and_stops(of: str, copied: bool) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        before = incarnation(world, "n2", of)
        twin = world.add_duplicate_node(of, copied=copied)
        await world.start(twin)
        if not copied:  # a clone is rejected before it reaches the other nodes
            await until(lambda: bool(seen_twice(world, "n2")), within_s=5)
            assert seen_twice(world, "n2") == {of: rpc(twin)}
        machine = world.machines[twin]
        await until(lambda: machine.gave_up is not None, within_s=REFUSED_S_MAX)
        assert machine.gave_up is not None
        assert f"{of} is already running at {rpc(of)}" in machine.gave_up
        assert not machine.is_serving
        world.crash(twin)
        assert incarnation(world, "n2", of) == before
        assert not world.describe_disagreements()
        await until(lambda: not seen_twice(world, "n2"), within_s=15)

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.parametrize("silent", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_node_is_accepted_after_immediate_restart(seed: int, silent: bool) -> None:
    """After a power failure, peers still have connections to the old process that look alive."""

    async def scenario(world: World) -> None:
        await world.start_all()
        world.crash("n1", silent=silent)
        await world.start("n1")
        await world.wait_until_healthy(within_s=6)

    in_world(seed, WorldOptions(nodes=3), scenario)


async def both_join(world: World) -> NodeId:
    """Let a second n1 join during a network partition, then heal the partition."""
    await world.start_all()
    twin = world.add_duplicate_node("n1")
    split(world, ("n1", "n2"), (twin, "n3"), Cut.DROP)
    await world.start(twin)
    await until(lambda: world.machines[twin].is_serving, within_s=20)
    world.network.heal_all()
    return twin


@pytest.mark.slow
def test_only_duplicate_node_with_registered_disk_serves_after_partition_heals():
    async def scenario(world: World) -> None:
        twin = await both_join(world)
        await asyncio.sleep(60)
        listed = world.node("n2").view.placement.members["n1"].voter
        for name in ("n1", twin):
            assert world.machines[name].is_serving == (
                world.node(name).rebalancing.voter.disk_id == listed
            )

    in_world(1, WorldOptions(nodes=3, seeds=3), scenario, excused=[TWICE])


@pytest.mark.slow
def test_unresolved_duplicate_nodes_are_reported_and_back_off(monkeypatch) -> None:
    monkeypatch.setattr(RebalanceDriver, "_has_turn", lambda *_: False)

    async def scenario(world: World) -> None:
        twin = await both_join(world)
        for at, other in (("n1", twin), (twin, "n1"), ("n2", twin), ("n3", "n1")):
            await until(lambda at=at: bool(seen_twice(world, at)), within_s=10)
            assert seen_twice(world, at) == {"n1": rpc(other)}
        await asyncio.sleep(60)
        before = incarnation(world, "n2", "n1")
        await asyncio.sleep(watched_s := sized(120, thorough=600))
        assert incarnation(world, "n2", "n1") - before <= 2 * watched_s / 60 + 2
        for name in ("n1", twin):
            assert world.machines[NodeId(name)].is_serving
        world.crash(twin)
        await world.wait_until_healthy()

    in_world(1, WorldOptions(nodes=3, seeds=3), scenario, excused=[TWICE])


def test_paused_node_stops_if_duplicate_replaced_it() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        world.pause("n1")
        twin = world.add_duplicate_node("n1")
        await world.start(twin)
        await until(lambda: world.machines[twin].is_serving, within_s=30)
        world.resume("n1")
        await until(lambda: world.machines[NodeId("n1")].gave_up is not None, within_s=30)
        assert world.machines[twin].is_serving

    in_world(1, WorldOptions(nodes=3), scenario)

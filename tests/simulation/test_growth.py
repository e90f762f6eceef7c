"""A cluster that grows, shrinks and replaces machines while clients write and read.

Reads and writes are strict, with R + W > N, so no read may miss what was acknowledged before.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from dynamo.config import NodeConfig
from dynamo.core.ids import NodeId
from dynamo.core.moves.changes import Changes
from dynamo.core.quorum import ReadQuorum, WriteQuorum
from tests.simulation.history import History
from tests.simulation.scenario import in_world
from tests.simulation.workload import Client, Mix
from tests.simulation.world import Options, World, until

pytestmark = pytest.mark.simulation

ASKS = NodeConfig(node_id=NodeId("any"), data_dir=Path("any"), join="ask")

MIX = Mix(
    clients=4,
    keys=[f"k{number}" for number in range(40)],
    pause_s=0.05,
    read=0.7,
    write_quorums=[WriteQuorum(n=3, w=2, sloppy=False)],
    read_quorums=[ReadQuorum(n=3, r=2, sloppy=False)],
)


async def under_load(world: World, change: Callable[[], Awaitable[None]]) -> None:
    """Let clients work before, during and after a change, and check what they were told."""
    history = History(world.loop.time)
    working = asyncio.Event()

    async def client(name: str) -> None:
        one = Client(world, name, MIX, history)
        while not working.is_set():
            await one.run(world.loop.time() + 1)

    async with asyncio.TaskGroup() as group:
        for number in range(MIX.clients):
            group.create_task(client(f"c{number}"))
        await asyncio.sleep(4)
        await change()
        await asyncio.sleep(3)
        working.set()
    assert not history.violations, history.violations[0]
    assert len(history.reads) > 100


async def changed(world: World, changes: Changes, *, at: str = "n1") -> None:
    """Plan changes at a node and begin them."""
    plan = await world.call(at, lambda node: node.plans.plan(changes))
    await world.call(at, lambda node: node.plans.commit(plan.plan))


async def has_left(world: World, name: str) -> None:
    """Wait until a node holds nothing any more, and stop it."""
    node = world.node(name)
    await until(lambda: node.view.is_removed(name), within_s=90)
    assert world.machines[NodeId(name)].gave_up is None
    world.crash(name)


def is_held_by(world: World, *names: str) -> bool:
    """Whether exactly these nodes hold partitions, and all running nodes know it."""
    return {node.ring.nodes for node in world.running()} == {names}


@pytest.mark.parametrize("seed", range(3))
def test_nodes_that_join_hide_no_write(seed):
    async def scenario(world):
        await asyncio.gather(*(world.start(name) for name in world.names[:3]))
        await world.all_well()

        async def grow():
            await asyncio.gather(*(world.start(name) for name in world.names[3:]))
            await world.all_well()

        await under_load(world, grow)
        assert is_held_by(world, *world.names)

    in_world(seed, Options(nodes=6), scenario)


@pytest.mark.parametrize("seed", range(3))
def test_nodes_that_leave_hide_no_write_and_hold_nothing_in_the_end(seed):
    async def scenario(world):
        await world.start_all()

        async def shrink():
            await changed(world, Changes(leave=["n4", "n5"]))
            await has_left(world, "n4")
            await has_left(world, "n5")

        await under_load(world, shrink)
        assert is_held_by(world, "n1", "n2", "n3")

    in_world(seed, Options(nodes=5), scenario)


@pytest.mark.parametrize("seed", range(3))
def test_a_dead_machine_is_replaced_by_a_new_one_that_takes_its_places(seed):
    async def scenario(world):
        await asyncio.gather(*(world.start(name) for name in world.names[:4]))
        await world.all_well()
        before = world.node("n1").ring.placement.replicas

        async def replace():
            world.crash("n3")
            await until(lambda: world.thinks("n1", "n3") != "up", within_s=20)
            await world.start("n5")
            await until(lambda: world.node("n5").serving, within_s=20)
            await changed(world, Changes(replace={"n3": "n5"}))
            await until(lambda: is_held_by(world, "n1", "n2", "n4", "n5"), within_s=60)

        await under_load(world, replace)
        after = world.node("n1").ring.placement.replicas
        for old, new in zip(before, after, strict=True):
            assert new == tuple("n5" if node == "n3" else node for node in old)

    in_world(seed, Options(nodes=5, seeds=4, settings=ASKS), scenario)

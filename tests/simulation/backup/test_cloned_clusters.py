"""Cloned data directories do not affect the original cluster, and can form a new one."""

import asyncio
from collections.abc import Iterable

import pytest

from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.ids import Key, NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.restoring import detach
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

NAMES = ("n1", "n2", "n3")
THREE = WorldOptions(nodes=3, seeds=3)
KEY = key_of("k")
GIVES_UP_S_MAX = 15.0


async def stop_all(world: World) -> None:
    for name in NAMES:
        await world.stop(name)


def copy_all(world: World) -> list[NodeId]:
    """Copy all disks to other machines; the nodes there have each other for seeds."""
    twins = [world.add_duplicate_node(name, copied=True) for name in NAMES]
    for twin in twins:
        world.machines[twin].seeds = dict(zip(map(NodeId, NAMES), twins, strict=True))
    return twins


async def write(world: World, at: str, text: str, key: Key = KEY) -> None:
    """Replace whatever is there."""
    context = seen_in(await get(world, at, key, ReadQuorum(n=3, r=1))).context
    await put(world, at, key, text, WriteQuorum(n=3, w=3), context=context)


async def read(world: World, at: str, key: Key = KEY) -> set[str]:
    return set(seen_in(await get(world, at, key, ReadQuorum(n=3, r=3))).values)


async def meet(world: World, names: Iterable[str]) -> None:
    """Wait until each of the three nodes of a cluster can reach the others."""
    for name in names:
        await until(lambda name=name: len(world.node(name).view.reachable) == 3, within_s=20)


async def gives_up(world: World, name: str) -> None:
    machine = world.machines[NodeId(name)]
    await world.start(name)
    await until(lambda: machine.gave_up is not None, within_s=GIVES_UP_S_MAX)
    assert not machine.is_serving
    world.crash(name)


def known(world: World, at: str) -> dict[str, tuple[str, int]]:
    """Where a node believes each to be, and under which incarnation."""
    records = world.node(at).view.membership.all_members()
    return {record.node_id: (record.rpc.host, record.incarnation) for record in records}


@pytest.mark.parametrize("down", [None, "n1", "n3"])
@pytest.mark.parametrize("seed", range(3))
def test_original_cluster_rejects_cloned_nodes(seed: int, down: str | None) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await stop_all(world)
        twins = copy_all(world)
        for name in NAMES:
            await world.start(name)
        await world.wait_until_healthy()
        if down is not None:
            world.crash(down)
        before = known(world, "n2")
        for _ in range(2):  # it does not get in by trying again
            for twin in twins:
                await gives_up(world, twin)
        assert known(world, "n2") == before

    in_world(seed, THREE, scenario)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("at_work", [False, True])
def test_detached_clone_is_independent_of_original_cluster(seed: int, *, at_work: bool) -> None:
    """`at_work`: the copy was made of running nodes, which have not started since."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await write(world, "n1", "old")
        if at_work:
            twins = copy_all(world)
        else:
            await stop_all(world)
            twins = copy_all(world)
            for name in NAMES:
                await world.start(name)
            await world.wait_until_healthy()
        for twin in twins:
            detach(world, twin)
        before = known(world, "n2")
        world.crash("n1")
        for twin in twins:  # one by one: the first finds the original alone
            await world.start(twin)
            await until(lambda twin=twin: world.machines[twin].is_serving, within_s=20)
        await meet(world, twins)
        await write(world, twins[0], "copy")
        await world.start("n1")
        await meet(world, NAMES)
        assert await read(world, "n3") == {"old"}
        await write(world, "n2", "new")
        assert await read(world, twins[1]) == {"copy"}
        after = known(world, "n2")
        assert {node: host for node, (host, _) in after.items()} == {name: name for name in NAMES}
        assert after["n2"] == before["n2"]
        # The copy's nodes know each other again.
        for twin in twins:
            await world.stop(twin)
        for twin in twins:
            await world.start(twin)
        await meet(world, twins)

    in_world(seed, THREE, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("down", [None, "n2"])
def test_new_node_of_detached_clone_does_not_join_original(down: str | None) -> None:
    """The copy of n3 does not run, so the joining replica hears of n3 where the original has it."""

    async def scenario(world: World) -> None:
        await world.start_all()
        twins = copy_all(world)
        for twin in twins[:2]:
            detach(world, twin)
            await world.start(twin)
        await until(lambda: all(world.machines[twin].is_serving for twin in twins[:2]), within_s=20)
        if down is not None:
            world.crash(down)
        for node in ("n2", "n4"):  # one that lost its disk, and one that nobody knows
            if node == "n2":
                world.crash(twins[1])
                world.wipe(twins[1])
            joining_replica = twins[1] if node == "n2" else world.add_duplicate_node(node)
            world.machines[joining_replica].seeds = {NodeId("n1"): twins[0]}
            await world.start(joining_replica)
            await until(lambda at=joining_replica: world.machines[at].is_serving, within_s=30)
            await asyncio.sleep(30)
            assert "n3" not in world.node(joining_replica).links.peers.connected_peers
        assert {host for host, _ in known(world, "n3").values()} == set(NAMES)
        assert not world.node("n3").reports.own.duplicate_node_ids()

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("detach_all", [False, True])
def test_cloned_cluster_serves_data_after_original_stops(*, detach_all: bool) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await write(world, "n1", "old")
        await stop_all(world)
        twins = copy_all(world)
        for twin in twins:
            if detach_all:
                detach(world, twin)
            await world.start(twin)
        await until(lambda: all(world.machines[twin].is_serving for twin in twins), within_s=20)
        await meet(world, twins)
        assert await read(world, twins[2]) == {"old"}

    in_world(1, THREE, scenario)


def test_clones_taken_during_rolling_restart_form_cluster_after_detach() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        twins = []
        for name in NAMES:
            await world.stop(name)
            twins.append(world.add_duplicate_node(name, copied=True))
            await world.start(name)
            await world.wait_until_healthy()
        await stop_all(world)
        for twin in twins:
            world.machines[twin].seeds = dict(zip(map(NodeId, NAMES), twins, strict=True))
            detach(world, twin)
            await world.start(twin)
        await meet(world, twins)

    in_world(1, THREE, scenario)


def test_cluster_rejects_single_detached_node() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        machine = world.machines[NodeId("n1")]
        backup, lineage = machine.disk.copy(), machine.lineage.copy()
        await world.stop("n1")
        machine.disk, machine.lineage = backup, lineage
        detach(world, "n1")
        await gives_up(world, "n1")
        world.wipe("n1")
        await world.start("n1")
        await world.wait_until_healthy()

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("seed", range(3))
def test_nodes_can_change_and_swap_addresses(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await world.stop("n3")
        moved = world.add_duplicate_node("n3", copied=True)
        await world.start(moved)
        await until(lambda: known(world, "n1")["n3"][0] == moved, within_s=20)
        await meet(world, ("n1", "n2", moved))
        await gives_up(world, "n3")  # its old disk

        for name in ("n1", "n2"):
            await world.stop(name)
        one, other = world.machines[NodeId("n1")], world.machines[NodeId("n2")]
        one.node_id, other.node_id = other.node_id, one.node_id
        one.disk, other.disk = other.disk, one.disk
        one.lineage, other.lineage = other.lineage, one.lineage
        for name in ("n1", "n2"):
            await world.start(name)
        await until(lambda: known(world, moved)["n1"][0] == "n2", within_s=20)
        await meet(world, ("n1", "n2", moved))

    in_world(seed, THREE, scenario)

"""Stale disks and removed nodes never serve, repair other nodes or vote."""

import asyncio
import contextlib
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.lineage import ID_BYTES
from dynamo.core.ids import Bucket
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError, QuorumError, StorageError
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.disk.lineage import detached_lineage
from tests.planted import rebalance_bugs
from tests.simulation.support.accidents import restore, snapshot_of, startup_refusal
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import holders
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import restore_backups, take_backups
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import remove, split

pytestmark = pytest.mark.simulation

KEYS = [key_of(f"k{number}") for number in range(6)]
R1, R2 = ReadQuorum(n=3, r=1), ReadQuorum(n=3, r=2, sloppy=False)
W2, W3 = WriteQuorum(n=3, w=2, sloppy=False), WriteQuorum(n=3, w=3, sloppy=False)
THREE = WorldOptions(
    nodes=3,
    partitions=8,
    cluster=ClusterConfig(stragglers_s_max=1.0),
    settings=replace(WorldOptions().settings, replica_timeout_s=1.0),
)


async def filled(world):
    await world.start_all()
    for key in KEYS:
        await put(world, "n1", key, "secret", W3)


async def delete_for_good(world):
    for key in KEYS:
        assert await delete(world, "n1", key, R2, W3)
    await until(lambda: not any(holders(world, key) for key in KEYS), within_s=60, every_s=1)


async def values(world, at, quorum=R2):
    return {value for key in KEYS for value in seen_in(await get(world, at, key, quorum)).values}


async def is_refused(world, name):
    machine = world.machines[name]
    await world.start(name)
    await until(lambda: machine.gave_up or machine.is_serving, within_s=10)
    return not machine.is_serving and "dynamo detach" in machine.gave_up


async def on_an_empty_disk(world, name):
    """Restart a node on an empty disk, and return a snapshot of its previous disk."""
    world.crash(name)
    old = snapshot_of(world.machines[name])
    world.wipe(name)
    await world.start(name)
    await until(lambda: world.machines[name].is_serving, within_s=10)
    return old


def go_back(world, name, snapshot):
    world.crash(name)
    restore(world.machines[name], snapshot)


def test_replaced_disk_is_permanently_rejected():
    async def scenario(world):
        await filled(world)
        old = await on_an_empty_disk(world, "n3")
        await delete_for_good(world)
        go_back(world, "n3", old)
        assert await is_refused(world, "n3")
        assert not await values(world, "n1")
        world.crash("n3")
        split(world, ["n3"], ["n1", "n2"])
        assert await is_refused(world, "n3")
        world.crash("n3")
        world.wipe("n3")
        await world.heal_all()

    in_world(1, THREE, scenario)


def test_old_disk_is_rebuilt_if_its_replacement_was_never_registered():
    async def scenario(world):
        await world.start_all()
        # With w=1, every flush reaches n1, so n3 accepts writes without having reached n2.
        bucket, properties = Bucket(*KEYS[0][:2]), {"w": 1, "dw": 1}
        await world.call("n1", lambda node: node.bucket_properties.change(bucket, properties))
        world.crash("n2")
        old = await on_an_empty_disk(world, "n3")
        await until(lambda: world.peer_status("n1", "n3") == "up", within_s=5)
        await put(world, "n1", KEYS[0], "new", W2)
        go_back(world, "n3", old)
        await world.start("n3")
        await until(lambda: world.machines["n3"].is_serving, within_s=10)
        with pytest.raises(QuorumError):  # n3's reply does not count
            await get(world, "n3", KEYS[0], R2)
        await world.heal_all()
        await until(lambda: world.node("n3").stores.rebuild.has_all_data, within_s=30)

    in_world(1, THREE, scenario)


def test_stale_snapshot_is_rejected_by_peer_that_was_offline():
    async def scenario(world):
        await filled(world)
        snapshot = snapshot_of(world.machines["n3"])
        await delete_for_good(world)
        world.crash("n2")
        await put(world, "n1", KEYS[0], "new", W2)
        world.crash("n1")
        go_back(world, "n3", snapshot)
        await world.start("n2")
        assert await is_refused(world, "n3")
        await world.start("n1")
        await until(lambda: world.peer_status("n2", "n1") == "up", within_s=5)
        assert await values(world, "n2") == {"new"}

    in_world(1, THREE, scenario)


def test_disk_snapshot_missing_a_vote_does_not_cause_conflicting_placements():
    async def forks(world):
        await world.start_all()
        snapshot = snapshot_of(world.machines["n2"])
        world.crash("n3")
        await change_membership(world, MembershipChanges(zone={"n1": "a"}), at="n1")
        world.crash("n1")
        go_back(world, "n2", snapshot)
        await asyncio.gather(world.start("n2"), world.start("n3"))
        await asyncio.sleep(3)
        with contextlib.suppress(DynamoError):
            await change_membership(world, MembershipChanges(zone={"n1": "b"}), at="n3")
        return any(len(known) > 1 for known in world.placements.values())

    assert not in_world(1, THREE, forks)
    with rebalance_bugs.a_vote_needs_no_rollback_check():
        assert in_world(1, THREE, forks)


def test_restarted_nodes_can_replace_dead_node():
    async def scenario(world):
        await filled(world)
        world.retire("n3")
        for name in ("n1", "n2"):
            world.crash(name)
        await asyncio.gather(*map(world.start, ["n1", "n2", world.add_machine(join="ask")]))
        await asyncio.sleep(4)
        await change_membership(world, MembershipChanges(replace={"n3": "n4"}))
        await world.wait_until_healthy()
        assert await values(world, "n4") == {"secret"}

    in_world(1, THREE, scenario)


@pytest.mark.slow
def test_wiped_node_is_not_rebuilt_from_removed_node():
    async def scenario(world):
        await filled(world)
        world.crash("n4")
        await remove(world, "n1", ["n4"])
        await world.wait_until_healthy()
        await delete_for_good(world)
        split(world, ["n1", "n2"], ["n3", "n4"])
        await world.start("n4")
        await on_an_empty_disk(world, "n3")
        await asyncio.sleep(3)
        assert await values(world, "n4", R1) == {"secret"}  # these reads must not repair n3
        await asyncio.sleep(3)
        world.network.heal_all()
        await until(lambda: world.node("n3").stores.rebuild.has_all_data, within_s=30)
        await until(lambda: world.peer_status("n1", "n3") == "up", within_s=5)
        assert not world.machines["n4"].is_serving
        assert not await values(world, "n1", replace(R2, r=3))

    in_world(1, replace(THREE, nodes=4), scenario)


def test_snapshots_from_different_times_serve_after_detach():
    async def scenario(world):
        await filled(world)
        snapshots = {"n3": await on_an_empty_disk(world, "n3")}
        for name in ("n1", "n2"):
            await put(world, "n1", key_of(name), "later", W2)
            await asyncio.sleep(3)
            snapshots[name] = snapshot_of(world.machines[name])
        for name, snapshot in snapshots.items():
            go_back(world, name, snapshot)
        await world.start("n2")
        assert await is_refused(world, "n1")
        for name, machine in world.machines.items():
            if machine.process:
                world.crash(name)
            drawn = world.rng(name).randbytes(ID_BYTES)
            machine.lineage.write(detached_lineage(machine.lineage.read(), drawn))
        await world.start_all()
        assert await values(world, "n1") == {"secret"}

    in_world(1, THREE, scenario)


def test_restored_cluster_rejects_backup_taken_before_restore():
    async def scenario(world):
        await filled(world)
        sunday = take_backups(world, world.names)
        await asyncio.sleep(4)
        monday = take_backups(world, ["n3"])
        restore_backups(world, sunday)
        await world.start_all()
        await delete_for_good(world)
        restore_backups(world, monday)
        assert await is_refused(world, "n3")
        assert world.machines["n1"].is_serving
        assert not await values(world, "n1")

    in_world(1, THREE, scenario)


def test_outdated_backup_can_be_replaced_with_current_one():
    async def scenario(world):
        await filled(world)
        sunday = take_backups(world, ["n3"])
        await asyncio.sleep(4)
        monday = take_backups(world, world.names)
        restore_backups(world, monday | sunday)
        await asyncio.gather(*map(world.start, world.names))
        await asyncio.sleep(4)
        restore_backups(world, {"n3": monday["n3"]})
        await world.start_all()

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("trouble", ["a full disk", "an earlier release"])
def test_current_disk_is_not_mistaken_for_stale_disk(trouble):
    def refuse(_lineage):
        raise StorageError("no space left")

    async def scenario(world):
        await filled(world)
        await asyncio.sleep(2)
        store = world.machines["n3"].lineage
        for _ in range(2):
            world.crash("n3", silent=True)
            if trouble == "a full disk":
                store.write = refuse
            else:
                store.write(replace(store.read(), ticks={}, seen={}))
            await world.start_all()
            await asyncio.sleep(2)  # n1 must detect that its connection is to the old process
            await put(world, "n1", KEYS[0], "more", W3)
            await asyncio.sleep(2)
        assert not any(map(startup_refusal, world.machines.values()))

    in_world(1, THREE, scenario)

"""Moves and rebuilds finish or report why not, despite full disks, new settings or dead nodes."""

import asyncio
import contextlib
import itertools
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError
from dynamo.node.stranded_keys import StrandedKeyCheck
from dynamo.node.streaming.partition_copier import PartitionCopier
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import BUCKET, get, key_of, put, seen_in
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.reshaping import change_membership, leftover_data
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

THREE = WorldOptions(nodes=3, partitions=16, cluster=ClusterConfig(stragglers_s_max=2.0))
FOUR = replace(THREE, nodes=4)
KEYS = [key_of(f"k{number}") for number in range(40)]
ALL = WriteQuorum(n=3, w=3, sloppy=False)
FULL_DISK = ["failed to store a write"]


async def write(world, keys, quorum=ALL, at="n1"):
    await asyncio.gather(*(put(world, at, key, "v", quorum, bytes_min=1000) for key in keys))


async def missed(world, at, quorum):
    states = await asyncio.gather(*(get(world, at, key, quorum) for key in KEYS))
    return sum(not seen_in(state).values for state in states)


async def waits(world):
    status = await world.call("n1", lambda node: node.rebalancing.plans.status())
    return {wait.node: wait.reason for wait in status.waits}


async def set_n_val(world, n):
    bucket = Bucket(DEFAULT_BUCKET_TYPE, BUCKET)
    await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": n}))


def split(world, side, others):
    for one, other in itertools.product(side, others):
        world.network.cut(one, other, Cut.REFUSE)
        world.network.cut(other, one, Cut.REFUSE)


def fill(world, names):
    for name in names:
        disk = world.machines[name].disk
        disk.bytes_max = disk.held_bytes


# -- full disks ----------------------------------------------------------------------------------


def test_full_nodes_serve_reads_while_a_node_joins():
    async def scenario(world):
        await world.start_all()
        await write(world, KEYS)
        world.machines["n4"].disk.full = world.machines["n5"].disk.full = True
        await world.start(world.add_machine())
        await until(lambda: world.node("n4").ring.epoch > 1, within_s=10)
        assert await missed(world, "n4", ReadQuorum(n=3, r=3, sloppy=False)) == 0
        await world.wait_until_healthy()

    in_world(1, replace(THREE, nodes=5), scenario, excused=FULL_DISK)


@pytest.mark.slow
def test_adding_node_frees_space_in_full_cluster_with_diverged_replicas():
    async def scenario(world):
        await world.start_all()
        await write(world, KEYS + [key_of(f"more{number}") for number in range(400)])
        for name in world.names:  # only this node has space for the next writes
            fill(world, world.names)
            world.machines[name].disk.bytes_max = 2**40
            for number in range(32):
                with contextlib.suppress(DynamoError):
                    await put(world, name, key_of(f"{name}-{number}"), "v", ALL)
            fill(world, [name])
        await world.start(world.add_machine())
        await world.wait_until_healthy(within_s=120)
        disks = [machine.disk for machine in world.machines.values()]
        await until(lambda: all(disk.room_bytes > 2000 for disk in disks), within_s=20)
        await write(world, [key_of("again")])
        assert await missed(world, "n4", ReadQuorum(n=3, r=3, sloppy=False)) == 0

    no_hints = replace(THREE.settings, hinted_handoff=False)
    in_world(1, replace(THREE, settings=no_hints), scenario, excused=FULL_DISK)


def test_rebalance_finishes_while_source_merkle_trees_are_not_loaded():
    async def scenario(world):
        await world.start_all()
        await write(world, KEYS)
        for node in world.running_nodes():
            node.stores.trees.load_page = lambda *_: False
            node.stores.trees.unload(range(THREE.partitions))
        await world.start(world.add_machine())
        await world.wait_until_healthy(within_s=10)
        assert all(
            "n4" in holders(world, k) for k in KEYS if "n4" in primaries(world.node("n4"), k)
        )

    no_repair = replace(THREE.settings, anti_entropy=False)
    in_world(1, replace(THREE, settings=no_repair), scenario)


def test_join_reports_full_disk_if_no_vote_can_be_stored():
    async def scenario(world):
        await world.start_all()
        for machine in world.machines.values():
            machine.disk.exhausted = True
        await world.start(world.add_machine())
        await asyncio.sleep(5)
        assert "no room" in (await waits(world))["n1"]
        await world.heal_all()
        assert await waits(world) == {}

    in_world(1, THREE, scenario)


def test_node_is_admitted_only_with_enough_free_space():
    async def scenario(world):
        await world.start_all()
        await write(world, KEYS)
        small, large = world.add_machine(), world.add_machine()
        world.machines[small].disk.bytes_max = 20_000
        await asyncio.gather(world.start(small), world.start(large))
        await asyncio.sleep(5)
        assert world.node("n1").ring.placement.voters == {"n1", "n2", "n3", large}
        assert "free space" in (await waits(world))[small]
        world.machines[small].disk.bytes_max = 50_000
        await world.wait_until_healthy()

    in_world(1, THREE, scenario)


# -- leaving -------------------------------------------------------------------------------------


def test_leaving_node_hands_over_keys_of_unconfigured_bucket_type(monkeypatch):
    monkeypatch.setattr(StrandedKeyCheck, "run", AsyncMock())  # the previous release has no check

    async def scenario(world):
        await world.start_all()
        keys = [key_of(f"old/k{number}") for number in range(20)]
        await write(world, keys)
        for name in world.names:
            await world.stop(name)
        world.cluster = replace(world.cluster, bucket_types={})
        await world.start_all()
        await change_membership(world, MembershipChanges(leave=["n4"]))
        await until(lambda: world.node("n1").view.is_removed("n4"), within_s=30)
        world.retire("n4")
        assert not leftover_data(world)
        assert all(holders(world, key) == {"n1", "n2", "n3"} for key in keys)

    with_type = replace(FOUR.cluster, bucket_types={"old": {}})
    in_world(1, replace(FOUR, cluster=with_type), scenario)


def test_leaving_node_reports_primary_that_does_not_confirm_copies():
    async def scenario(world):
        await world.start_all()
        await write(world, KEYS)
        await change_membership(world, MembershipChanges(leave=["n4"]))
        await until(lambda: world.node("n4").rebalancing.decommissioner.is_dismissed, within_s=10)
        split(world, ["n4"], ["n2"])
        await asyncio.sleep(10)
        assert "n2" in (await waits(world))["n4"]

    in_world(1, FOUR, scenario)


# -- changing n_val ------------------------------------------------------------------------------


def test_rebuild_restores_all_keys_if_n_val_is_lowered_meanwhile():
    async def scenario(world):
        await world.start_all()
        split(world, ["n3"], ["n1", "n2"])
        await asyncio.sleep(1)
        await write(world, KEYS, WriteQuorum(n=3, w=2, sloppy=False))
        world.crash("n2")
        world.wipe("n2")
        world.network.heal("n2", "n3")
        world.network.heal("n3", "n2")
        await set_n_val(world, 2)
        await world.start("n2")
        await until(lambda: world.machines["n2"].is_serving, within_s=30)
        await until(lambda: world.node("n2").stores.rebuild.has_all_data, within_s=30)
        assert all("n2" in holders(world, key) for key in KEYS)

    in_world(1, THREE, scenario)


@pytest.mark.slow
def test_majority_writes_survive_two_node_losses_while_n_val_rises(monkeypatch):
    copy = PartitionCopier.copy

    async def copy_slowly(*args, **kwargs):  # as with a large data set
        await asyncio.sleep(5)
        return await copy(*args, **kwargs)

    async def scenario(world):
        await world.start_all()
        monkeypatch.setattr(PartitionCopier, "copy", copy_slowly)
        await set_n_val(world, 5)
        await until(
            lambda: all(n.ring.placement.resizing for n in world.running_nodes()), within_s=10
        )
        split(world, ["n3"], [name for name in world.names if name != "n3"])
        await asyncio.sleep(1)
        await write(world, KEYS, WriteQuorum(n=5, w=3, sloppy=False))
        world.retire("n1")
        world.retire("n2")
        world.network.heal_all()
        assert world.node("n4").ring.placement.resizing
        monkeypatch.setattr(PartitionCopier, "copy", copy)
        await asyncio.sleep(2)
        await change_membership(world, MembershipChanges(dead=["n1", "n2"]), at="n4")
        await world.wait_until_healthy(within_s=60)
        assert min(len(holders(world, key)) for key in KEYS) >= 3

    no_repair = replace(THREE.settings, read_repair=False, anti_entropy=False)
    in_world(1, replace(THREE, nodes=7, settings=no_repair), scenario)

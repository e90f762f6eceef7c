"""Disabling a repair mechanism in a running cluster postpones repairs, and loses nothing."""

import asyncio
from dataclasses import replace

import pytest

from chaos.clusters.simulated import SimulatedCluster
from chaos.faults.fault import Fault
from chaos.faults.switches import MECHANISMS
from chaos.simulation.world import WorldOptions, with_slow_heartbeats
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import copies_by_node
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = with_slow_heartbeats(
    WorldOptions(
        cluster=ClusterConfig(stragglers_s_max=2.0),
        settings=replace(WorldOptions().settings, request_timeout_s=2.0, replica_timeout_s=0.5),
    )
)
READ, READ_ALL, WRITE = ReadQuorum(n=3, r=2), ReadQuorum(n=3, r=3), WriteQuorum(n=3, w=2, dw=2)
WRITTEN, DELETED = key_of("written"), key_of("deleted")
ALL_DISABLED = dict.fromkeys(MECHANISMS, False)


def count_versions(world, key):
    return len({copy for copy, _ in copies_by_node(world, key).values()})


@pytest.mark.parametrize("fault", ["kill n3", "pause n3"])
@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_missed_write_and_delete_are_repaired_only_once_a_mechanism_is_enabled(mechanism, fault):
    async def scenario(world):
        async def check(versions):
            for key, values in ((WRITTEN, {"new"}), (DELETED, set())):
                assert seen_in(await get(world, "n3", key, READ_ALL)).values == values
            await asyncio.sleep(60)  # long enough for tombstone collection
            assert count_versions(world, WRITTEN) == versions

        await world.start_all()
        cluster = SimulatedCluster(world)
        await put(world, "n3", DELETED, "old", WriteQuorum(n=3, w=3, dw=3))
        await cluster.inject(Fault.parse(fault), fault)
        await cluster.wait_until_faults_noticed()
        cluster.switch_repairs(ALL_DISABLED)
        await put(world, "n1", WRITTEN, "new", WRITE)
        await delete(world, "n1", DELETED, READ, WRITE)
        await cluster.heal(fault)
        await cluster.wait_for_handoff()
        await check(versions=2)
        cluster.switch_repairs({mechanism: True})
        await check(versions=1)
        assert not seen_in(await get(world, "n3", DELETED, READ_ALL)).values

    in_world(1, OPTIONS, scenario)


def test_postponed_hint_does_not_resurrect_a_value_that_was_deleted_meanwhile():
    async def scenario(world):
        await world.start_all()
        cluster = SimulatedCluster(world)
        cluster.switch_repairs({"hinted_handoff": False})
        await cluster.inject(Fault.parse("kill n3"))
        await put(world, "n1", DELETED, "old", WRITE)
        await cluster.recover()
        await delete(world, "n1", DELETED, READ, WRITE)
        await asyncio.sleep(120)
        cluster.switch_repairs({"hinted_handoff": True})
        await cluster.recover()
        assert cluster.count_delivered_hints() == 1
        assert not seen_in(await get(world, "n3", DELETED, READ_ALL)).values

    in_world(1, OPTIONS, scenario)


def test_wiped_nodes_are_rebuilt_while_all_mechanisms_are_disabled():
    async def scenario(world):
        await world.start_all()
        cluster = SimulatedCluster(world)
        cluster.switch_repairs(ALL_DISABLED)
        await put(world, "n1", WRITTEN, "new", WriteQuorum(n=3, w=3, dw=3))
        for node in world.names:
            await cluster.inject(Fault.of("wipe", node))
            await cluster.recover()
        assert seen_in(await get(world, "n1", WRITTEN, READ)).values == {"new"}

    in_world(1, OPTIONS, scenario)

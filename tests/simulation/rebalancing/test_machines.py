"""Nodes that share machines, and gateways."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import Overloaded, QuorumError
from dynamo.node.placement.plans import PLANNING_MAX
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEYS = [key_of(f"k{number}") for number in range(32)]
READ, WRITE = ReadQuorum(n=3, r=2), WriteQuorum(n=3, w=2)
THREE = WorldOptions(nodes=3, partitions=8)


def machines_of(world, nodes):
    return {world.node("n1").view.placement.failure_domains[node].machine for node in nodes}


def health(world):
    return world.call("n1", lambda node: node.reports.health())


@pytest.mark.slow
def test_keys_stay_available_when_one_of_three_machines_fails():
    async def scenario(world):
        await world.start_all()
        for key in KEYS:
            await put(world, "n1", key, "before", WriteQuorum(n=3, w=3, node_confirms=3))
        for name in ("n3", "n6", "n9", "n12"):
            world.crash(name, silent=True)
        await until(
            lambda: all(len(n.view.reachable) == 8 for n in world.running_nodes()), within_s=30
        )
        for number, key in enumerate(KEYS):
            at = [*world.running_nodes()][number % 8].view.me
            seen = seen_in(await get(world, at, key, replace(READ, pr=2, node_confirms=2)))
            assert seen.values == {"before"}
            await put(world, at, key, "after", replace(WRITE, pw=2), context=seen.context)
            assert seen_in(await get(world, "n1", key, READ)).values == {"after"}
        with pytest.raises(QuorumError, match="W-value"):
            await put(world, "n1", KEYS[0], "three machines", WriteQuorum(n=3, w=3))
        with pytest.raises(QuorumError, match="node_confirms"):
            await put(world, "n1", KEYS[0], "three machines", replace(WRITE, node_confirms=3))
        with pytest.raises(QuorumError, match="node_confirms"):
            await get(world, "n1", KEYS[0], replace(READ, node_confirms=3))
        assert "machine m3" in (await health(world)).verdict.sentence

    in_world(1, WorldOptions(nodes=12, seeds=3, shared=3), scenario)


def test_stand_in_is_chosen_to_keep_replicas_on_distinct_machines():
    async def scenario(world):
        await world.start_all()
        world.crash("n3", silent=True)
        keys = [key for key in KEYS if {"n1", "n3"} <= {*primaries(world.node("n1"), key)}]
        quorum = replace(WRITE, node_confirms=3)
        await asyncio.gather(*(put(world, "n1", key, "v", quorum) for key in keys))
        assert keys
        assert all(len(machines_of(world, holders(world, key))) == 3 for key in keys)

    in_world(1, WorldOptions(nodes=6, shared=3), scenario)


@pytest.mark.thorough
@pytest.mark.parametrize("lost", [("n1", "n4", "n7"), ("n3", "n6", "n9")])
def test_machine_is_rebuilt_after_disk_loss(lost):
    async def scenario(world):
        await world.start_all()
        for key in KEYS:
            await put(world, "n1", key, "v", WriteQuorum(n=3, w=3))
        for name in lost:
            world.crash(name)
            world.wipe(name)
        await world.start_all()
        await until(lambda: all(len(holders(world, k)) == 3 for k in KEYS), within_s=60, every_s=1)

    in_world(1, WorldOptions(nodes=9, seeds=3, shared=3), scenario)


@pytest.mark.thorough
def test_replicas_end_up_on_distinct_machines_after_staggered_start():
    async def scenario(world):
        await asyncio.gather(*map(world.start, ["n1", "n4", "n2", "n5"]))
        await world.wait_until_healthy()
        await world.start_all()
        for nodes in world.node("n1").view.placement.replicas:
            assert len(machines_of(world, nodes)) == 3

    in_world(1, WorldOptions(nodes=6, seeds=3, shared=3, partitions=8, planning_s=0.5), scenario)


def test_first_machine_founds_cluster_and_admits_others_once_second_seed_starts():
    async def scenario(world):
        await asyncio.gather(*map(world.start, ["n1", "n3"]))
        await asyncio.sleep(10)
        assert world.node("n1").ring.placement.voters == {"n1"}
        await world.start_all()
        assert machines_of(world, world.node("n1").view.placement.voters) == {"m1", "m2"}

    in_world(1, WorldOptions(nodes=4, seeds=2, shared=2, partitions=8), scenario)


@pytest.mark.parametrize("gateway", ["n1", pytest.param("n4", marks=pytest.mark.thorough)])
@pytest.mark.slow
def test_gateway_serves_requests_without_storing_data(gateway):
    async def scenario(world):
        world.machines[gateway].settings = {"weight": 0}
        await world.start_all()
        world.crash("n2")
        await until(lambda: world.peer_status(gateway, "n2") != "up", within_s=10)
        for key in KEYS[:8]:
            await put(world, gateway, key, "v", WRITE)
            assert seen_in(await get(world, gateway, key, READ)).values == {"v"}
            assert gateway not in holders(world, key)
        report = await health(world)
        assert {one.node for one in report.nodes if one.state == "gateway"} == {gateway}
        assert "all reads and writes" in report.verdict.next_failure

        world.crash(gateway)
        world.wipe(gateway)
        await world.start_all()
        await until(lambda: not world.machines[gateway].api.admin.why_not_ready(), within_s=30)
        await delete(world, gateway, KEYS[0], READ, WRITE)
        await until(lambda: not holders(world, KEYS[0]), within_s=60, every_s=1)
        assert (await health(world)).verdict.tone == "ok"

    cluster = replace(THREE.cluster, stragglers_s_max=2)
    in_world(1, replace(THREE, nodes=4, cluster=cluster), scenario)


@pytest.mark.slow
def test_down_gateway_blocks_tombstone_collection_until_declared_dead():
    async def scenario(world):
        world.machines["n4"].settings = {"weight": 0}
        await world.start_all()
        await put(world, "n4", KEYS[0], "v", WRITE)
        world.crash("n4")
        await delete(world, "n1", KEYS[0], READ, WRITE)
        await asyncio.sleep(40)
        assert holders(world, KEYS[0])
        await change_membership(world, MembershipChanges(dead=["n4"]))
        await until(lambda: not holders(world, KEYS[0]), within_s=40, every_s=1)

    cluster = replace(THREE.cluster, stragglers_s_max=2)
    in_world(1, replace(THREE, nodes=4, cluster=cluster), scenario)


@pytest.mark.thorough
def test_member_can_become_gateway_and_leave():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEYS[0], "v", WriteQuorum(n=3, w=3))
        gateway = max(holders(world, KEYS[0]))
        await change_membership(world, MembershipChanges(weight={gateway: 0}))
        await until(lambda: gateway not in holders(world, KEYS[0]), within_s=120, every_s=1)
        assert seen_in(await get(world, gateway, KEYS[0], READ)).values == {"v"}
        await change_membership(world, MembershipChanges(leave=[gateway]))
        await until(lambda: world.node("n1").view.is_removed(gateway), within_s=60)

    in_world(1, replace(THREE, nodes=4), scenario)


def test_concurrent_plan_requests_over_the_limit_are_rejected():
    async def scenario(world):
        await world.start_all()
        asked = [
            world.call("n1", lambda node: node.plans.plan(MembershipChanges()))
            for _ in range(PLANNING_MAX + 1)
        ]
        answers = await asyncio.gather(*asked, return_exceptions=True)
        assert sum(isinstance(answer, Overloaded) for answer in answers) == 1

    in_world(1, replace(THREE, planning_s=1), scenario)

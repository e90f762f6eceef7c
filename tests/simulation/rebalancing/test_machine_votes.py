"""Placement votes when one of three machines runs most of the nodes."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.commands.machine_names import expand_machine_names
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import BadRequest, OutcomeUnknown
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import RESOLVED_S_MAX, remove, split

pytestmark = pytest.mark.simulation

LARGE = ("n4", "n5", "n6", "n7")
OTHERS = ("n1", "n2", "n3")
MACHINES = {"n1": "a", "n2": "b", "n3": "b"} | dict.fromkeys(LARGE, "large")
KEYS = [key_of(f"k{number}") for number in range(8)]
NO_CHANGES = {"join": [], "leave": [], "dead": [], "replace": {}, "weight": {}, "zone": {}}


def in_uneven_cluster(scenario, quorum_unit="machine"):
    async def started(world):
        for node, machine in MACHINES.items():
            world.machines[node].settings = {"machine": machine}
        await world.start_all()
        assert world.node("n1").view.placement.voters == MACHINES.keys()
        await scenario(world)

    options = WorldOptions(nodes=len(MACHINES), partitions=8)
    cluster = replace(options.cluster, quorum_unit=quorum_unit)
    in_world(1, replace(options, cluster=cluster), started)


async def lose(world, nodes):
    for node in nodes:
        world.retire(node)
    await asyncio.sleep(5)


@pytest.mark.parametrize(
    "command",
    [
        "replace",
        pytest.param("dead", marks=pytest.mark.thorough),
        pytest.param("remove", marks=pytest.mark.thorough),
    ],
)
def test_one_command_recovers_from_loss_of_largest_machine(command):
    async def scenario(world):
        for key in KEYS:
            await put(world, "n4", key, "v", WriteQuorum(n=3, w=2))
        await lose(world, LARGE)
        options = {"dead": ["machine:large"]}
        if command == "replace":
            options = {"replace": {"machine:large": "machine:new"}}
            for _ in range(2):
                await world.start(world.add_machine(machine="new", join="ask"))
            await asyncio.sleep(3)
        status = await world.call("n1", lambda node: node.plans.status())
        assert status.majority.reached >= status.majority.needed
        if command == "remove":
            await remove(world, "n1", LARGE)
        else:
            expanded = expand_machine_names(NO_CHANGES | options, status)
            await change_membership(world, MembershipChanges(**expanded))
        view = world.node("n1").view
        await until(lambda: view.placement.voters == set(world.names), within_s=60)
        for key in KEYS:
            assert set(primaries(world.node("n1"), key)) <= set(holders(world, key))

    in_uneven_cluster(scenario)


def test_largest_machine_cannot_decide_alone():
    async def scenario(world):
        await lose(world, OTHERS)
        with pytest.raises(BadRequest, match="5 of 7"):
            await change_membership(world, MembershipChanges(dead=OTHERS), at="n4")
        now = world.node("n4").view.placement
        wanted = transitions.with_members(now, now.members)
        with pytest.raises(OutcomeUnknown):  # as if the others had failed after the plan's check
            await world.call("n4", lambda node: node.plans._decide(now, wanted))

    in_uneven_cluster(scenario)


def test_nodes_of_restarted_machine_do_not_confirm_each_other():
    async def scenario(world):
        for node in ("n1", *LARGE):
            world.crash(node)
        await asyncio.gather(*map(world.start, LARGE))
        await asyncio.sleep(5)
        with pytest.raises(OutcomeUnknown, match="restarted"):
            await change_membership(world, MembershipChanges(weight={"n4": 2}), at="n2")

    in_uneven_cluster(scenario)


@pytest.mark.thorough
def test_side_with_fewer_machines_stops_after_mutual_removal():
    async def scenario(world):
        def serving():
            return {name for name in world.names if world.machines[name].is_serving}

        split(world, OTHERS, LARGE)
        await remove(world, "n4", OTHERS)
        await remove(world, "n1", LARGE)
        await asyncio.sleep(3)
        world.network.heal_all()
        await until(lambda: serving() == set(OTHERS), within_s=RESOLVED_S_MAX, every_s=0.5)

    in_uneven_cluster(scenario)


@pytest.mark.thorough
def test_each_node_has_one_vote_by_default():
    async def scenario(world):
        await lose(world, LARGE)
        with pytest.raises(BadRequest, match="4 of 7"):
            await change_membership(world, MembershipChanges(dead=LARGE))

    in_uneven_cluster(scenario, quorum_unit="node")

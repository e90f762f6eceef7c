"""Founding a cluster with machine quorums, switching them on and off, and the rules they relax."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.placement import QuorumUnit
from dynamo.core.ids import Bucket
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import BadRequest, NotReady
from dynamo.features.dumps.node.dump_reader import DumpReader
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import delete, key_of, put
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

KEYS = [key_of(f"k{number}") for number in range(8)]
READ = ReadQuorum(n=3, r=2)
WRITE = WriteQuorum(n=3, w=2)
BY_MACHINE = WorldOptions(
    nodes=6, shared=3, partitions=8, cluster=ClusterConfig(stragglers_s_max=2)
)
BY_NODE = replace(BY_MACHINE, cluster=replace(BY_MACHINE.cluster, quorum_unit="node"))
THIRD_MACHINE = ["n3", "n6"]
SWITCH_S = 40


def units(world):
    return {node.view.placement.quorum_unit for node in world.running_nodes()}


async def reach(world, unit):
    await until(lambda: units(world) == {unit}, within_s=SWITCH_S, every_s=0.1)


async def switch(world, unit):
    return await change_membership(world, MembershipChanges(quorum_unit=unit))


async def crash(world, names):
    for name in names:
        world.crash(name)
    await asyncio.sleep(5)


async def flush(world):
    await world.call("n1", lambda node: node.flusher.flush([Bucket(*KEYS[0][:2])]))


@pytest.mark.parametrize("shared", [0, 1, 3])
@pytest.mark.parametrize("first", ["n1", "n3"])
def test_setting_applies_when_nodes_start_one_by_one(shared, first):
    async def scenario(world):
        await world.start(first)
        await asyncio.sleep(10)
        await world.start("n2")
        await asyncio.sleep(5)
        await world.start_all()
        await reach(world, QuorumUnit.MACHINE)

    in_world(1, replace(BY_MACHINE, nodes=3, seeds=3, shared=shared), scenario)


def test_one_founding_node_can_make_quorums_count_nodes():
    async def scenario(world):
        await world.start("n2")
        world.cluster = replace(world.cluster, quorum_unit="machine")
        await world.start_all()
        await asyncio.sleep(SWITCH_S)
        assert units(world) == {QuorumUnit.NODE}

    in_world(1, replace(BY_NODE, nodes=3), scenario)


def test_setting_that_does_not_switch_back_is_reported_and_allows_restart(caplog):
    async def scenario(world):
        await world.start_all()
        await world.stop("n2")
        world.cluster = replace(world.cluster, quorum_unit="node")
        await world.start_all()
        assert units(world) == {QuorumUnit.MACHINE}
        assert "--quorum-unit node" in caplog.text

    in_world(1, replace(BY_MACHINE, nodes=4), scenario)


@pytest.mark.parametrize("shared", [0, 1, 2])
def test_command_takes_precedence_over_the_default(shared):
    async def scenario(world):
        await world.start_all()
        await switch(world, "node")
        await asyncio.sleep(SWITCH_S)
        assert units(world) == {QuorumUnit.NODE}

    in_world(1, replace(BY_MACHINE, nodes=3, shared=shared), scenario)


@pytest.mark.slow
def test_dump_counts_machines_only_after_earlier_hints_are_delivered():
    async def scenario(world):
        await world.start_all()
        world.switch_repairs({"hinted_handoff": False, "anti_entropy": False})
        await crash(world, ["n1", "n2", "n4", "n5"])
        await put(world, "n3", KEYS[0], "on one machine", WRITE)
        await world.start_all()
        assert (await switch(world, "machine")).copies_moving == 0
        await asyncio.sleep(SWITCH_S)
        await crash(world, THIRD_MACHINE)
        with pytest.raises(NotReady, match="earlier writes"):
            await take_dump(world)
        await world.start_all()
        world.switch_repairs({"hinted_handoff": True})
        await reach(world, QuorumUnit.MACHINE)
        await crash(world, THIRD_MACHINE)
        assert KEYS[0] in states_in(await take_dump(world))

    in_world(1, BY_NODE, scenario)


def test_switch_spreads_writes_whose_primaries_share_a_machine():
    async def scenario(world):
        await world.start_all()
        world.switch_repairs({"anti_entropy": False})
        key = next(key for key in KEYS if {"n1", "n3"} <= {*primaries(world.node("n1"), key)})
        world.pause("n2")
        world.pause("n4")
        await put(world, "n1", key, "without a hint", replace(WRITE, sloppy=False))
        await crash(world, ["n1", "n2", "n4"])
        await world.start_all()
        assert holders(world, key) == {"n1", "n3"}
        await switch(world, "machine")
        await reach(world, QuorumUnit.MACHINE)
        await crash(world, ["n1", "n3"])
        assert key in states_in(await take_dump(world, "n2"))

    in_world(1, replace(BY_NODE, nodes=4, shared=2), scenario)


def test_absent_machine_counts_once():
    unused = {Bucket(b"default", b"unused")}

    async def scenario(world):
        await world.start_all()
        await crash(world, THIRD_MACHINE)
        assert (
            await world.call("n1", lambda node: node.installed[DumpReader].find_empty(unused))
            == unused
        )
        await delete(world, "n1", KEYS[0], READ, WRITE, conflicts=Conflicts.LATEST)
        assert not holders(world, KEYS[0])
        await flush(world)
        with pytest.raises(BadRequest, match="flushed keys"):
            await switch(world, "node")
        assert units(world) == {QuorumUnit.MACHINE}

        await crash(world, ["n5"])
        assert not await world.call(
            "n1", lambda node: node.installed[DumpReader].find_empty(unused)
        )
        await delete(world, "n1", KEYS[0], READ, WRITE, conflicts=Conflicts.LATEST)
        assert holders(world, KEYS[0])
        with pytest.raises(NotReady, match="2 machines"):
            await take_dump(world)
        with pytest.raises(NotReady):
            await flush(world)

    in_world(1, BY_MACHINE, scenario)


@pytest.mark.slow
def test_switch_works_both_ways_during_a_move_with_a_machine_cut_off():
    async def scenario(world):
        await world.start_all()
        split(world, THIRD_MACHINE, ["n1", "n2", "n4", "n5"])
        await asyncio.sleep(5)
        await change_membership(world, MembershipChanges(weight={"n1": 3}))
        view = world.node("n1").view
        before = view.placement
        assert before.targets
        await switch(world, "node")
        assert view.placement.quorum_unit is QuorumUnit.NODE
        assert min(view.placement.changed) > before.epoch, "older dumps are rejected"
        await switch(world, "machine")
        assert view.placement.targets == before.targets
        await world.heal_all()
        await reach(world, QuorumUnit.MACHINE_PENDING)
        await reach(world, QuorumUnit.MACHINE)

    in_world(1, BY_MACHINE, scenario)


def test_switch_to_nodes_is_refused_while_an_uninformed_machine_could_dump_alone():
    async def scenario(world):
        await world.start_all()
        await crash(world, ["n2"])
        with pytest.raises(BadRequest, match="n2 did not confirm"):
            await switch(world, "node")

    cluster = replace(BY_MACHINE.cluster, bucket_defaults={"w": 3})
    in_world(1, replace(BY_MACHINE, nodes=4, cluster=cluster), scenario)


def test_growth_from_one_machine_passes_through_pending():
    async def scenario(world):
        await world.start_all()
        await crash(world, ["n2", "n3"])
        with pytest.raises(NotReady, match="2 nodes"):
            await take_dump(world)
        await world.start_all()
        await world.start(world.add_machine(machine="m2"))
        view = world.node("n1").view
        await until(lambda: "n4" in view.placement.voters, within_s=30)
        assert view.placement.quorum_unit is QuorumUnit.MACHINE_PENDING
        status = await world.call("n1", lambda node: node.rebalancing.plans.status())
        assert not status.quorum_unit_pending, "only a requested switch delays --wait-s"
        await reach(world, QuorumUnit.MACHINE)

    in_world(1, replace(BY_MACHINE, nodes=3, shared=1), scenario)

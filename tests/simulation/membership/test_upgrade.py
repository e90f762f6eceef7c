"""Feature levels are raised online, and older releases never receive unsupported messages."""

import asyncio
import contextlib
from dataclasses import replace

import pytest

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.levels import (
    LEVEL_MAX,
    LEVEL_MIN,
    STOP_ALL_NODES,
    level_gossip_record,
    require_level,
)
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.health_summary import Severity
from dynamo.errors import LevelTooLow, OutcomeUnknown, PeerUnreachable
from dynamo.node.calls import call
from dynamo.node.membership.gossip_record_store import gossip_record_row
from dynamo.rpc.messages.membership import PrepareLevel
from tests.simulation.support.asking import get, put, seen_in
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.support.upgrades import KEY, at_previous_level, install, levels, upgrade

pytestmark = pytest.mark.simulation

THREE = WorldOptions(nodes=3, partitions=8)


def locks(world):
    return [machine.level_lock.level for machine in world.machines.values()]


def test_new_cluster_reaches_highest_feature_level_before_serving():
    async def scenario(world):
        await asyncio.gather(*map(world.start, world.names))
        while not all(node.is_serving for node in world.running_nodes()):
            assert all(
                node.view.level == LEVEL_MAX for node in world.running_nodes() if node.is_serving
            )
            await asyncio.sleep(0.005)
        assert levels(world) == {LEVEL_MAX}
        assert locks(world) == [LEVEL_MAX] * 3

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("present", [["n1"], ["n1", "n2"]], ids=["alone", "two seeds"])
def test_new_cluster_serves_at_highest_feature_level_while_a_seed_is_absent(present):
    async def scenario(world):
        await asyncio.gather(*map(world.start, present))
        await until(lambda: world.machines["n1"].is_serving, within_s=10, every_s=1e-3)
        assert levels(world) == {LEVEL_MAX}
        await world.start_all()
        assert (levels(world), locks(world)) == ({LEVEL_MAX}, [LEVEL_MAX] * 3)

    in_world(1, THREE, scenario)


def test_founder_sets_no_level_while_connected_to_a_member_of_a_cluster():
    async def scenario(world):
        await at_previous_level(world)
        assert not await world.call("n1", lambda node: node.upgrade.set_level_of_new_cluster())
        assert (levels(world), locks(world)) == ({LEVEL_MIN}, [LEVEL_MIN] * 3)

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("late_s", [2, 3.25, 4.5, 5.75])
def test_new_cluster_is_not_healthy_until_feature_level_is_raised(late_s):
    """A script waits with `dynamo status --wait-s`, and then adds users or sends Redis commands."""

    async def scenario(world):
        async def tone():
            return (await world.call("n2", lambda node: node.reports.health())).verdict.tone

        await world.start("n1")
        for name in "n2", "n3":
            await asyncio.sleep(late_s)
            await world.start(name)
        async with asyncio.timeout(30):
            while await tone() is not Severity.OK:  # noqa: ASYNC110  as the command does
                await asyncio.sleep(0.02)
        assert levels(world) == {LEVEL_MAX}

    in_world(1, replace(THREE, seeds=3), scenario)


def test_cluster_founded_with_older_release_requires_manual_upgrade():
    async def scenario(world):
        world.machines["n2"].level_max = LEVEL_MIN
        await world.start_all()
        await install(world, "n2", LEVEL_MAX)
        await asyncio.sleep(5)
        assert (levels(world), locks(world)) == ({LEVEL_MIN}, [LEVEL_MIN] * 3)

    in_world(1, THREE, scenario)


def test_nodes_can_be_downgraded_until_upgrade_command():
    async def scenario(world):
        await at_previous_level(world)
        await asyncio.sleep(10)
        assert (levels(world), locks(world)) == ({LEVEL_MIN}, [LEVEL_MIN] * 3)
        with pytest.raises(LevelTooLow, match=f"requires feature level {LEVEL_MAX}"):
            require_level(world.node("n1").view.level, LEVEL_MAX, "a new feature")
        await install(world, "n3", LEVEL_MIN)
        await install(world, "n3", LEVEL_MAX)
        await upgrade(world)
        assert (levels(world), locks(world)) == ({LEVEL_MAX}, [LEVEL_MAX] * 3)
        require_level(world.node("n1").view.level, LEVEL_MAX, "a new feature")

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("trouble", ["old", "dead", "frozen"])
def test_upgrade_fails_and_names_old_or_down_node(trouble):
    async def scenario(world):
        await at_previous_level(world, old=["n3"] if trouble == "old" else [])
        if trouble != "old":
            (world.crash if trouble == "dead" else world.pause)("n3")
        with pytest.raises(LevelTooLow, match="n3 runs" if trouble == "old" else "n3 is down"):
            await upgrade(world)
        assert (levels(world), locks(world)) == ({LEVEL_MIN}, [LEVEL_MIN] * 3)

    in_world(1, THREE, scenario)


def test_request_of_a_higher_level_is_not_sent_to_older_release(monkeypatch):
    monkeypatch.setattr(PrepareLevel, "level", LEVEL_MAX)
    request = PrepareLevel(LEVEL_MAX)

    async def scenario(world):
        await at_previous_level(world, old=["n3"])
        with pytest.raises(PeerUnreachable, match="older release"):
            await world.call("n1", lambda node: call(node.dispatch.send, "n3", request, 1))

    in_world(1, THREE, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["n1", "n2"], ids=["the node that was asked", "another node"])
def test_upgrade_can_be_retried_after_crash_at_any_step(victim):
    """The steps are distinguished by which nodes are prepared and which know the new level."""

    def state(world):
        return locks(world), [node.view.level for node in world.running_nodes()]

    async def scenario(world, steps):
        await at_previous_level(world)
        running = asyncio.create_task(upgrade(world))
        await asyncio.sleep(0.0001)
        for _ in range(steps):
            before = state(world)
            await until(lambda: state(world) != before or running.done(), within_s=5, every_s=1e-5)  # noqa: B023
        was_over = running.done()
        world.crash(victim)
        with contextlib.suppress(ProcessDied, LevelTooLow, OutcomeUnknown):
            await running
        assert levels(world) == {LEVEL_MIN} or locks(world) == [LEVEL_MAX] * 3
        seen = seen_in(await get(world, "n3", KEY, ReadQuorum(n=3, r=2)))
        assert seen.values == {"before"}
        await put(world, "n3", KEY, "after", WriteQuorum(n=3, w=2), context=seen.context)
        await world.start_all()
        await upgrade(world, "n3")
        await world.wait_until_healthy()
        assert (levels(world), locks(world)) == ({LEVEL_MAX}, [LEVEL_MAX] * 3)
        return was_over

    steps = 0
    while not in_world(1, THREE, lambda world: scenario(world, steps)):  # noqa: B023
        steps += 1
    assert steps >= 5


def test_older_release_cannot_join_upgraded_cluster():
    async def scenario(world):
        await world.start_all()
        old = world.machines[world.add_machine()]
        old.level_max = LEVEL_MIN
        await world.start(old.name)
        await until(lambda: old.gave_up is not None, within_s=10)
        assert f"level {LEVEL_MAX}" in old.gave_up
        assert old.name not in world.node("n1").view.peers()

    in_world(1, THREE, scenario)


def test_upgrade_fails_if_a_peer_reports_a_member_that_is_not_prepared():
    async def scenario(world):
        await at_previous_level(world)
        record = world.node("n2").view.my_record
        world.node("n2").view.publish_member_record(replace(record, node_id="n9"))
        with pytest.raises(OutcomeUnknown, match="n9"):
            await upgrade(world)
        assert levels(world) == {LEVEL_MIN}

    in_world(1, THREE, scenario)


def test_wiped_node_adopts_cluster_feature_level():
    async def scenario(world):
        await world.start_all()
        world.crash("n1")
        world.wipe("n1")
        await world.start_all()
        assert (levels(world), locks(world)) == ({LEVEL_MAX}, [LEVEL_MAX] * 3)

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("seeds", [1, 3])
def test_isolated_wiped_founder_does_not_upgrade_its_former_cluster(seeds):
    async def scenario(world):
        await at_previous_level(world)
        for name in world.names:
            world.crash(name)
        world.wipe("n1")
        await world.start("n1")
        await until(lambda: world.machines["n1"].is_serving, within_s=10)
        await asyncio.gather(world.start("n2"), world.start("n3"))
        await asyncio.sleep(15)
        assert locks(world) == [LEVEL_MAX, LEVEL_MIN, LEVEL_MIN]
        assert "empty data directory" in world.machines["n1"].gave_up
        world.crash("n1")
        world.wipe("n1")
        await world.start_all()
        assert (levels(world), locks(world)) == ({LEVEL_MIN}, [LEVEL_MIN] * 3)

    in_world(1, replace(THREE, seeds=seeds), scenario)


@pytest.mark.parametrize("seed", range(4))
def test_empty_node_does_not_carry_the_level_of_a_wiped_founder_into_its_cluster(seed):
    async def scenario(world):
        await at_previous_level(world, old=["n4"])
        for name in "n1", "n2":
            world.crash(name)
            world.wipe(name)
        split(world, ["n1"], ["n3", "n4"])
        await world.start("n1")
        await until(lambda: world.machines["n1"].is_serving, within_s=10)
        await world.start("n2")
        await asyncio.sleep(15)
        assert locks(world)[2:] == [LEVEL_MIN, LEVEL_MIN]
        assert all(world.machines[name].is_serving for name in ("n3", "n4"))

    in_world(seed, replace(THREE, nodes=4, seeds=3), scenario)


def test_late_member_below_lowest_level_is_refused_and_keeps_its_format():
    async def scenario(world):
        await at_previous_level(world, old=["n3"])
        await world.stop("n3")
        late = world.machines["n3"]
        late.level_lock.level = LEVEL_MIN - 1
        await world.start("n3")
        await until(lambda: late.gave_up is not None, within_s=10)
        assert STOP_ALL_NODES in late.gave_up
        assert locks(world) == [LEVEL_MIN, LEVEL_MIN, LEVEL_MIN - 1]
        assert all(world.machines[name].is_serving for name in ("n1", "n2"))

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("seeds", [1, 3])
def test_empty_node_stops_when_its_cluster_is_below_lowest_level(seeds):
    async def scenario(world):
        await at_previous_level(world, old=["n2", "n3"])
        world.crash("n1")
        world.wipe("n1")
        for name in "n2", "n3":
            world.machines[name].level_lock.level = LEVEL_MIN - 1
        await world.start("n1")
        await until(lambda: world.machines["n1"].gave_up is not None, within_s=10)
        assert STOP_ALL_NODES in world.machines["n1"].gave_up
        assert locks(world) == [LEVEL_MIN, LEVEL_MIN - 1, LEVEL_MIN - 1]

    in_world(1, replace(THREE, seeds=seeds), scenario)


def test_empty_node_of_previous_release_joins_at_lowest_level():
    async def scenario(world):
        await at_previous_level(world)
        empty = world.machines[world.add_machine()]
        empty.level_max = LEVEL_MIN
        empty.level_lock.level = 1
        await world.start_all()
        assert (levels(world), locks(world)) == ({LEVEL_MIN}, [LEVEL_MIN] * 4)

    in_world(1, THREE, scenario)


def test_cluster_at_lowest_level_stores_its_level():
    """Data without a stored level would count as old at the next start."""

    async def scenario(world):
        await at_previous_level(world)
        for machine in world.machines.values():
            row = gossip_record_row(level_gossip_record(LEVEL_MIN))
            assert machine.engine.get(row.table, row.key) == row.value

    in_world(1, THREE, scenario)

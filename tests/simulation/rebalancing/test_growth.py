"""A cluster that grows, shrinks and replaces machines while clients write and read.

Reads and writes are strict, with R + W > N, so no read may miss an acknowledged write.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import reduce
from pathlib import Path

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions, until
from dynamo.api.api import Api
from dynamo.core.cluster.placement import decode_placement
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Bucket, NodeId
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.rebalancing.waves import WAVE_COPIES_MIN
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import BadRequest
from dynamo.node.placement import rebalance_driver
from dynamo.settings.schema import NodeConfig
from tests.simulation.support.asking import BUCKET, get, key_of, put, seen_in
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.reshaping import STAGES, change_membership, leftover_data
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.history import History
from tests.simulation.swarm.cluster.object_clients import Client, Mix

pytestmark = [pytest.mark.simulation, pytest.mark.core]

ASKS = NodeConfig(node_id=NodeId("any"), data_dir=Path("any"), join="ask")

IN_WAVES = replace(ASKS, join="auto", wave_bytes_max=1)

MIX = Mix(
    clients=4,
    keys=[f"k{number}" for number in range(40)],
    pause_s=0.05,
    read=0.7,
    write_quorums=[WriteQuorum(n=3, w=2, sloppy=False)],
    read_quorums=[ReadQuorum(n=3, r=2, sloppy=False)],
)


async def under_load(world: World, change: Callable[[], Awaitable[None]]) -> None:
    """Run clients before, during and after a change, and check their history for violations."""
    history = History(world.loop.time)
    working = asyncio.Event()

    async def client(name: str) -> None:
        one = Client(world, name, MIX, history)
        while not working.is_set():
            await one.run(world.loop.time() + 1)

    async with asyncio.TaskGroup() as group:
        for number in range(MIX.clients):
            group.create_task(client(f"c{number}"))
        await asyncio.sleep(2)
        await change()
        await asyncio.sleep(1)
        working.set()
    assert not history.violations, history.violations[0]
    assert len(history.reads) > 100


async def has_left(world: World, name: str) -> None:
    """Wait until a node has left the cluster, stop it, and check that no data was left behind."""
    node = world.node(name)
    await until(lambda: node.view.is_removed(name), within_s=90)
    assert world.machines[NodeId(name)].gave_up is None
    world.retire(name)
    assert not leftover_data(world)


def is_held_by(world: World, *names: str) -> bool:
    """Whether exactly these nodes hold partitions, and all running nodes know it."""
    return {node.ring.nodes for node in world.running_nodes()} == {names}


@pytest.mark.parametrize("seed", range(2))
def test_join_does_not_hide_writes(seed):
    async def scenario(world):
        await asyncio.gather(*(world.start(name) for name in world.names[:3]))
        await world.wait_until_healthy()

        async def grow():
            await asyncio.gather(*(world.start(name) for name in world.names[3:]))
            await world.wait_until_healthy()

        await under_load(world, grow)
        assert is_held_by(world, *world.names)

    in_world(seed, WorldOptions(nodes=6), scenario)


@pytest.mark.slow
def test_rebalance_in_waves_does_not_hide_writes():
    async def scenario(world):
        await world.start_all()

        async def grow():
            await world.start(world.add_machine())
            await world.wait_until_healthy()

        await under_load(world, grow)
        assert is_held_by(world, *world.names)
        placements = [
            decode_placement(gossip_record) for [gossip_record] in world.placements.values()
        ]
        assert max(len(placement.joint_replicas) for placement in placements) == WAVE_COPIES_MIN
        assert max(len(placement.targets) for placement in placements) > 2 * WAVE_COPIES_MIN

    in_world(1, WorldOptions(nodes=3, settings=IN_WAVES), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_leave_does_not_hide_writes_or_strand_data(seed):
    async def scenario(world):
        await world.start_all()

        async def shrink():
            await change_membership(world, MembershipChanges(leave=["n4", "n5"]))
            await has_left(world, "n4")
            await has_left(world, "n5")

        await under_load(world, shrink)
        assert is_held_by(world, "n1", "n2", "n3")

    in_world(seed, WorldOptions(nodes=5), scenario)


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_replacement_takes_over_dead_nodes_replica_slots(seed):
    async def scenario(world):
        await asyncio.gather(*(world.start(name) for name in world.names[:4]))
        await world.wait_until_healthy()
        before = world.node("n1").ring.placement.replicas

        async def exchange():
            world.crash("n3")
            await until(lambda: world.peer_status("n1", "n3") != "up", within_s=20)
            await world.start("n5")
            await until(lambda: world.node("n5").is_serving, within_s=20)
            await change_membership(world, MembershipChanges(replace={"n3": "n5"}))
            await until(lambda: is_held_by(world, "n1", "n2", "n4", "n5"), within_s=60)

        await under_load(world, exchange)
        after = world.node("n1").ring.placement.replicas
        for old, new in zip(before, after, strict=True):
            assert new == tuple("n5" if node == "n3" else node for node in old)

    in_world(seed, WorldOptions(nodes=5, seeds=4, settings=ASKS), scenario)


KEYS = [key_of(f"old{number}") for number in range(60)]


async def filled(world, keys=KEYS, w=2):
    await world.start_all()
    quorum = WriteQuorum(n=3, w=w, sloppy=False)
    await asyncio.gather(*(put(world, "n1", key, "v", quorum) for key in keys))


async def check_all_there(world, at="n1", r=2):
    quorum = ReadQuorum(n=3, r=r, sloppy=False)
    states = await asyncio.gather(*(get(world, at, key, quorum) for key in KEYS))
    assert all("v" in seen_in(state).values for state in states)


async def status(world, at="n1"):
    return await world.call(at, lambda node: node.plans.status())


def split(world, side):
    for one, other in itertools.product(side, sorted(set(world.names) - set(side))):
        world.network.cut(one, other, Cut.REFUSE)
        world.network.cut(other, one, Cut.REFUSE)


async def stuck_join(world, machines=1):
    """Add machines that are admitted, but whose disks are too full to copy anything."""
    names = [world.add_machine() for _ in range(machines)]
    await asyncio.gather(*map(world.start, names))
    for name in names:
        await until(lambda n=name: n in world.node(n).ring.nodes, within_s=10, every_s=0.0002)
        world.machines[name].disk.full = True
    await asyncio.sleep(2)
    return names


@pytest.mark.slow
@pytest.mark.parametrize("stage", STAGES)
def test_rebalance_resumes_after_all_nodes_lose_power(stage):
    async def scenario(world):
        await filled(world)
        epoch = world.node("n1").ring.epoch
        await world.start(world.add_machine())
        await until(lambda: STAGES[stage](world.node("n2"), epoch), within_s=10, every_s=0.0005)
        for name in world.names:
            world.crash(name, silent=True)
        await world.start_all()
        assert is_held_by(world, *world.names)
        await check_all_there(world)

    in_world(1, WorldOptions(nodes=3, settings=IN_WAVES), scenario)


@pytest.mark.slow
def test_restarted_new_node_fetches_only_missing_keys():
    def copied(world):
        return world.node("n4").statistics.read()["move_keys_copied_total"]

    async def scenario(world):
        await filled(world, [key_of(f"k{number}") for number in range(400)])
        await world.start(world.add_machine())
        await until(lambda: copied(world) >= 200, within_s=10, every_s=0.02)
        world.crash("n4")
        await world.start_all()
        assert 0 < copied(world) < 130  # its share is about 300

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.slow
def test_reads_do_not_rely_on_empty_replicas_when_growing_to_three_nodes():
    async def scenario(world):
        await filled(world, w=1)
        await stuck_join(world, 2)
        await check_all_there(world, at="n3")
        await world.heal_all()
        world.crash("n1")
        await check_all_there(world, at="n3")

    in_world(1, WorldOptions(nodes=1), scenario)


@pytest.mark.slow
def test_key_listing_is_complete_during_rebalance():
    async def listed(node):
        bucket, quorum = Bucket(b"default", BUCKET), MIX.read_quorums[0]
        pages = node.key_lister.list_keys(bucket, quorum, Conflicts.SIBLINGS, timeout_s=10)
        return sorted([key async for page in pages for key in page])

    async def scenario(world):
        await filled(world)
        await asyncio.gather(*(world.start(world.add_machine()) for _ in range(4)))
        await until(lambda: world.node("n5").is_serving, within_s=10)
        while world.describe_disagreements():
            assert await world.call("n5", listed) == sorted(key.key for key in KEYS)

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("side", [("n1", "n2"), ("n3", "n4"), ("n4", "n5")])
def test_sloppy_requests_succeed_without_majority_during_rebalance(side):
    async def scenario(world):
        await filled(world)
        for name in await stuck_join(world, 3):
            world.machines[name].disk.full = False
        split(world, side)
        await asyncio.sleep(0.1)
        assert len(world.node(side[0]).ring.placement.targets) > 16
        for key in KEYS:
            await put(world, side[0], key, "w", WriteQuorum(n=3, w=2))
            assert "w" in seen_in(await get(world, side[1], key, ReadQuorum(n=3, r=2))).values
        await world.heal_all()
        await check_all_there(world)

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.slow
def test_stuck_rebalance_reports_cause_and_can_be_aborted_and_retried():
    async def scenario(world):
        await filled(world)
        before = world.node("n1").ring.placement.replicas
        await stuck_join(world)
        assert [wait.node for wait in (await status(world)).waits] == ["n4"]
        after = await world.call("n2", lambda node: node.plans.abort())
        assert (after.moves, after.waiting) == ([], ["n4"])
        world.machines["n4"].disk.full = False
        await asyncio.sleep(15)
        assert world.node("n1").ring.placement.target_replicas == before
        await change_membership(world, MembershipChanges(join=["n4"]))
        await world.wait_until_healthy()
        await check_all_there(world)

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.slow
def test_link_failure_blocks_only_partition_transfers_that_use_the_link():
    async def scenario(world):
        await filled(world)
        new = world.add_machine()
        world.network.cut(new, "n2", Cut.REFUSE)
        await world.start(new)

        def only_those_of_n2_move():
            placement = world.node("n1").ring.placement
            return new in placement.voters and all(
                "n2" in placement.replicas[partition] for partition in placement.targets
            )

        await until(only_those_of_n2_move, within_s=120)
        [wait] = (await status(world)).waits
        assert (wait.node, "n2" in wait.reason) == (new, True)

    in_world(1, WorldOptions(nodes=5, partitions=32, settings=IN_WAVES), scenario)


@pytest.mark.slow
def test_remaining_time_includes_pauses_between_waves():
    async def scenario(world):
        await filled(world)
        await world.start(world.add_machine())
        await until(lambda: world.node("n1").ring.placement.copies_done >= 12, within_s=30)
        left_s, began_s = (await status(world)).left_s, world.loop.time()
        await until(lambda: not world.node("n1").ring.placement.targets, within_s=30)
        assert 0.5 < left_s / (world.loop.time() - began_s) < 1.5

    in_world(1, WorldOptions(nodes=3, partitions=64, settings=IN_WAVES), scenario)


@pytest.mark.slow
def test_rebuild_is_not_delayed_by_epoch_changes_during_rebalance():
    async def scenario(world):
        await filled(world)
        await stuck_join(world)
        world.crash("n3")
        world.crash("n2")
        world.wipe("n2")
        await world.start("n2")
        await until(lambda: world.node("n2").stores.rebuild.source_count_left == 1, within_s=300)
        await stuck_join(world)
        await world.start("n3")
        await until(lambda: world.node("n2").stores.rebuild.has_all_data, within_s=30)

    seldom = replace(ASKS, join="auto", anti_entropy_interval_s=100.0)
    in_world(1, WorldOptions(nodes=6, settings=seldom), scenario)


@pytest.mark.slow
def test_rebalance_is_aborted_if_joining_node_stays_down(monkeypatch):
    async def scenario(world):
        await filled(world)
        await stuck_join(world)
        world.crash("n4")
        await until(lambda: is_held_by(world, "n1", "n2", "n3"), within_s=30)
        assert (await status(world)).waiting == ["n4"]

    monkeypatch.setattr(rebalance_driver, "JOINER_AWAY_S_MAX", 15)
    in_world(1, WorldOptions(nodes=3), scenario)


def test_plan_can_be_committed_through_any_node_unless_membership_changed():
    async def scenario(world):
        await world.start_all()
        one = await world.call(
            "n1", lambda node: node.plans.plan(MembershipChanges(weight={"n2": 2}))
        )
        other = await world.call(
            "n1", lambda node: node.plans.plan(MembershipChanges(leave=["n4"]))
        )
        await world.call("n3", lambda node: node.plans.commit(one.plan))
        await world.wait_until_healthy()
        assert world.node("n1").ring.partition_counts(3) == {
            n.node: n.copies_then for n in one.nodes
        }
        with pytest.raises(BadRequest, match="has changed"):
            await world.call("n1", lambda node: node.plans.commit(other.plan))

    in_world(1, WorldOptions(nodes=4), scenario)


@pytest.mark.slow
def test_zone_changes_take_effect_through_a_plan_and_not_through_settings():
    async def scenario(world):
        await filled(world)
        before = world.node("n1").ring.epoch
        zones = {name: f"z{number % 3}" for number, name in enumerate(world.names)}
        for name, zone in zones.items():
            world.machines[name].settings = {"zone": zone, "weight": 2}
            await world.stop(name)
            await world.start_all()
            await check_all_there(world, at=name)
        assert world.node("n1").ring.epoch == before
        await change_membership(world, MembershipChanges(zone=zones))
        assert (await status(world)).zones_shared
        await world.wait_until_healthy()
        for nodes in world.node("n1").ring.placement.replicas:
            assert len({zones[node] for node in nodes}) == 3
        await check_all_there(world)

    in_world(1, WorldOptions(nodes=6), scenario)


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_sole_seed_node_regains_its_partitions_after_wipe(is_cut_off):
    async def scenario(world):
        await filled(world)
        before = world.node("n2").ring.placement.replicas
        world.crash("n1")
        world.wipe("n1")
        if is_cut_off:  # it founds a second cluster, which even seems older
            split(world, ["n1"])
            world.set_clock("n1", -3_600_000)
        await asyncio.sleep(5)
        await world.start("n1")
        await until(lambda: world.node("n1").is_serving, within_s=10)
        assert len({born_ms for born_ms, _ in world.placements}) == 1 + is_cut_off
        await world.heal_all()
        await check_all_there(world)
        assert all(node.ring.placement.replicas == before for node in world.running_nodes())

    in_world(1, WorldOptions(nodes=4, seeds=1), scenario)


def test_cluster_without_majority_recovers_after_dead_nodes_are_removed():
    async def scenario(world):
        await filled(world, w=3)
        world.retire("n2")
        world.retire("n3")
        await asyncio.gather(*(world.start(world.add_machine()) for _ in range(2)))
        await asyncio.sleep(5)
        assert (await status(world)).waiting == ["n4", "n5"]
        with pytest.raises(BadRequest, match="2 of 3"):
            await change_membership(world, MembershipChanges(dead=["n2", "n3"]))
        for name in ("n2", "n3"):
            await world.call("n1", lambda node, n=name: node.removal.remove(n, even_if_up=False))
        await world.wait_until_healthy()
        world.crash("n1")
        await check_all_there(world, at="n4")

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.slow
def test_another_node_drives_rebalance_if_first_voter_has_full_disk():
    async def scenario(world):
        await world.start_all()
        world.machines["n1"].disk.exhausted = True
        await world.start(world.add_machine())
        await until(lambda: "n4" in world.node("n2").ring.nodes, within_s=40)

    in_world(1, WorldOptions(nodes=3), scenario)


def test_ring_tokens_of_unknown_nodes_do_not_replace_agreed_placement():
    async def hear(node):
        for token, name in enumerate(["stray", "its-peer"]):
            node.view.publish_member_record(
                replace(node.view.my_record, node_id=name, tokens=(token,))
            )

    async def scenario(world):
        await filled(world)
        await world.call("n1", hear)
        await check_all_there(world)

    in_world(1, WorldOptions(nodes=3), scenario)


def test_foreign_node_with_wrong_seed_does_not_change_placement():
    async def scenario(world):
        await filled(world)
        others = [world.add_machine(), world.add_machine()]
        for name in others:
            world.machines[name].seeds = {name: name for name in others}
            world.set_clock(name, -3_600_000)
        await asyncio.gather(*map(world.start, others))
        await until(lambda: world.node("n5").is_serving, within_s=10)
        await world.stop("n5")
        world.machines["n5"].seeds = {"n1": "n1"}
        await world.start("n5")
        await asyncio.sleep(5)
        assert world.node("n5").gate.nodes_of_other_clusters == ["n1"]
        assert world.node("n1").view.peers() == {"n2", "n3"}
        assert {node.ring.nodes for node in world.running_nodes()} == {
            ("n1", "n2", "n3"),
            ("n4", "n5"),
        }
        await check_all_there(world)

    in_world(1, WorldOptions(nodes=3), scenario)


def test_members_report_shows_zone_and_weight_from_plan():
    async def scenario(world):
        await world.start_all()
        await change_membership(world, MembershipChanges(zone={"n2": "b"}, weight={"n2": 2}))
        members = Api(world.node("n1")).admin.members().members
        assert [(one.zone, one.weight) for one in members] == [("", 1), ("b", 2), ("", 1)]

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.parametrize(("settings", "warns"), [({}, False), ({"zone": "a"}, True)])
def test_restart_warns_only_if_configured_zone_is_ignored(settings, warns, caplog):
    async def scenario(world):
        await world.start_all()
        await change_membership(world, MembershipChanges(zone={"n2": "b"}, weight={"n2": 2}))
        await world.wait_until_healthy()
        await world.stop("n2")
        world.machines["n2"].settings = settings
        await world.start("n2")
        assert any(getattr(record, "zone", "") == "b" for record in caplog.records) == warns

    in_world(1, WorldOptions(nodes=3), scenario)


def test_write_on_promoted_stand_in_supersedes_its_hint():
    async def scenario(world):
        await world.start_all()
        key, one = KEYS[0], WriteQuorum(n=3, w=1)
        away = primaries(world.node("n1"), key)
        [stand_in] = set(world.names) - set(away)
        for name in away:
            world.crash(name)
        await asyncio.sleep(3)
        await put(world, stand_in, key, "old", one, conflicts=Conflicts.LATEST)
        await world.start(away[0])
        await world.start(away[1])
        await until(lambda: world.peer_status(away[0], stand_in) == "up", within_s=10)
        await change_membership(world, MembershipChanges(dead=[away[2]]), at=away[0])
        await until(lambda: away[2] not in world.node(stand_in).ring.nodes, within_s=30)
        await put(world, stand_in, key, "new", one, conflicts=Conflicts.LATEST)
        await asyncio.sleep(0.02)  # with W=1, a peer can acknowledge before the local commit ends
        copy, hints = copies_by_node(world, key)[stand_in]
        together = reduce(Siblings.merge, map(decode_siblings, [copy, *hints.values()]))
        assert hints
        assert seen_in(together).values == {"new"}

    settings = replace(WorldOptions().settings, hinted_handoff=False)
    in_world(1, WorldOptions(nodes=4, seeds=4, settings=settings), scenario)


@pytest.mark.slow
def test_wiped_node_does_not_count_as_surviving_replica():
    async def scenario(world):
        await filled(world)
        replicas = world.node("n1").ring.placement.replicas
        wiped, *dead = three = next(nodes for nodes in replicas if "n1" not in nodes)
        lost = sum({*nodes} == {*three} for nodes in replicas)
        for name in three:
            world.crash(name)
        world.wipe(wiped)
        await world.start(wiped)
        await asyncio.sleep(10)
        with pytest.raises(BadRequest, match=f"--accept-loss {lost}"):
            await change_membership(world, MembershipChanges(dead=dead))
        await change_membership(world, MembershipChanges(dead=dead, accept_loss=lost))

    in_world(1, WorldOptions(nodes=7), scenario)

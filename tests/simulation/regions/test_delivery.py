"""When a write counts as delivered to a region: for `region wait`, lag and initial sync."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.ids import Bucket, encode_key
from dynamo.core.regions.region_config import ShareStage
from dynamo.errors import DeadlineExceeded
from dynamo.features.regions.node.regions import RegionReplication
from dynamo.features.regions.node.sending import anti_entropy
from dynamo.node.streaming.new_replicas import IncomingPartitionCopier
from tests.simulation.regions.globe import CARTS, cart, on_globe, options_of

pytestmark = pytest.mark.simulation

KEY = cart("k")
CALM = options_of(10.0)
DISK_FULL = ["failed to store a write"]


async def in_step(globe):
    await globe.link("eu", "us")
    await globe.share("eu", "us")
    await globe.wait("eu", "us")


async def lag_ms(globe):
    return (await globe.status("eu")).regions[0].lag_ms


async def crash(globe, *machines):
    world = globe.world_of(machines[0])
    for name in machines:
        world.crash(name)
    await until(
        lambda: all(node.view.reachable.isdisjoint(machines) for node in world.running_nodes()),
        within_s=20,
    )


@pytest.mark.slow
def test_replication_is_not_complete_with_only_one_remote_copy():
    async def story(globe):
        await in_step(globe)
        await crash(globe, "us2", "us3")
        await globe.put("eu1", KEY, "new")
        with pytest.raises(DeadlineExceeded, match="too few primaries in us"):
            await globe.wait("eu", "us", timeout_s=12)
        assert globe.holders(KEY, ["us"]) == ["us1"]
        assert await lag_ms(globe) >= 12_000
        await globe.worlds["us"].start("us2")
        await globe.wait("eu", "us")
        assert globe.holders(KEY, ["us"]) == ["us1", "us2"]

    on_globe(story, CALM)


@pytest.mark.parametrize(("properties", "full"), [({}, 2), ({"w": "all"}, 1)])
@pytest.mark.slow
def test_replication_wait_requires_quorum_in_remote_region(properties, full):
    async def story(globe):
        await in_step(globe)
        us, bucket = globe.worlds["us"], Bucket(CARTS.encode(), b"b")
        if properties:
            await us.ask("us1", lambda api: api.buckets.change_properties(bucket, properties))
        for name in us.node("us1").view.primaries(encode_key(KEY))[-full:]:
            us.machines[name].disk.full = True
        await globe.put("eu1", KEY, "new")
        with pytest.raises(DeadlineExceeded, match="too few primaries in us"):
            await globe.wait("eu", "us", timeout_s=4)
        assert await lag_ms(globe) >= 4000

    on_globe(story, CALM, excused=DISK_FULL)


@pytest.mark.slow
def test_replication_wait_requires_old_and_new_quorums_during_rebalance(monkeypatch):
    async def never(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr(IncomingPartitionCopier, "copy_pending_partitions", never)

    async def story(globe):
        await in_step(globe)
        us = globe.worlds["us"]
        us.add_machine()
        globe.spread()
        await us.start("us4")
        view = us.node("us1").view
        await until(lambda: view.placement.joint_replicas, within_s=60)
        lists = {
            key: view.preference_list(encode_key(key), 3) for key in map(cart, "abcdefghijklmnop")
        }
        key, (old, new) = next(
            (key, one.joint_sets) for key, one in lists.items() if one.joint_sets
        )
        for name in (min(old & new), "us4"):
            us.machines[name].disk.full = True
        await globe.put("eu1", key, "new")
        with pytest.raises(DeadlineExceeded, match="too few primaries in us"):
            await globe.wait("eu", "us", timeout_s=4)
        us.machines["us4"].disk.full = False
        await globe.wait("eu", "us")

    on_globe(story, CALM, excused=DISK_FULL)


@pytest.mark.slow
def test_initial_sync_does_not_finish_with_single_copy():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.put("eu1", KEY, "before")
        us = globe.worlds["us"]
        view = us.node("us1").view
        await globe.share("eu", "us", at=["eu", "us"])
        for name in view.primaries(encode_key(KEY))[1:]:
            us.node(name).replica.set_accepts_writes(False)
        await until(lambda: globe.holders(KEY, ["us"]), within_s=30)
        await asyncio.sleep(6)
        assert [one.stage for one in view.regions.region_config.shares.values()] == [
            ShareStage.FILLING
        ]
        for node in us.running_nodes():
            node.replica.set_accepts_writes(True)
        await globe.serving("us")
        assert len(globe.holders(KEY, ["us"])) >= 2

    on_globe(story, CALM)


@pytest.mark.slow
def test_replication_wait_blocks_while_local_node_has_hints():
    async def story(globe):
        await in_step(globe)
        eu = globe.worlds["eu"]
        primaries = eu.node("eu1").view.primaries(encode_key(KEY))
        [stand_in] = {*eu.names} - {*primaries}
        eu.machines[primaries[2]].disk.full = True
        await globe.put(primaries[0], KEY, "hinted")
        await until(lambda: eu.node(stand_in).stores.hints.hint_count, within_s=5)
        with pytest.raises(DeadlineExceeded, match=f"{stand_in} in eu has hints"):
            await globe.wait("eu", "us", timeout_s=4)

    on_globe(story, options_of(10.0, nodes=4), excused=DISK_FULL)


@pytest.mark.slow
def test_lag_accounts_for_keys_dropped_from_full_queue(monkeypatch):
    monkeypatch.setattr(anti_entropy, "INTERVAL_S", 3600.0)
    keys = [*map(cart, "abcdef")]

    async def story(globe):
        await in_step(globe)
        globe.cut("eu", "us", Cut.REFUSE)
        await asyncio.sleep(2)
        for key in keys:
            await globe.put("eu1", key, "new")
        globe.heal("eu", "us")
        eu1, us = globe.worlds["eu"].node("eu1"), globe.cards["us"].identity
        await until(lambda: eu1.installed[RegionReplication].channels.lag_s(us) == 0, within_s=30)
        assert all(globe.holders(key, ["us"]) for key in keys)

    on_globe(story, options_of(10.0, link_queue_keys_max=2))


def test_replication_wait_tolerates_one_replica_without_merkle_trees(monkeypatch):
    async def story(globe):
        await in_step(globe)
        trees = globe.worlds["us"].node("us1").stores.trees
        monkeypatch.setattr(trees, "trees_of", lambda _partition: None)
        await globe.put("eu1", KEY, "new")
        await globe.wait("eu", "us", timeout_s=10)

    on_globe(story, CALM)

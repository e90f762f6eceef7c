"""Cluster health reports during failures."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.api.api import Api
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.encoding.codec import decode_context
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.divergence import ComparisonCounts
from dynamo.core.reports.history import STEPS
from dynamo.core.values import Value
from dynamo.errors import DynamoError, QuorumError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import get, key_of, put
from tests.simulation.support.scenario import in_world
from tests.simulation.support.upgrades import install

pytestmark = pytest.mark.simulation

KEY = key_of("k")
ALL = WriteQuorum(n=3, w=3, dw=3)
ONE = WriteQuorum(n=3, w=1, dw=1)


async def verdict(world):
    return (await world.call("n1", lambda node: node.reports.health())).verdict


def test_health_reports_paused_node_as_slow_then_down_then_recovered():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "a", ALL)
        world.pause("n3")
        began_s = world.loop.time()
        assert (await verdict(world)).troubles == {"n3": "slow"}
        assert world.loop.time() - began_s < 1.2
        await asyncio.sleep(3)
        away = await verdict(world)
        assert (away.tone, away.away, away.live) == ("warn", ["n3"], [0, 0, 32, 0])
        world.resume("n3")
        await world.wait_until_healthy()
        assert (await verdict(world)).tone == "ok"
        history = await world.call("n1", lambda node: node.reports.history())
        assert [event.text for event in history.events[-2:]] == ["n3 down", "n3 back"]

    in_world(1, WorldOptions(), scenario)


def test_health_predicts_which_requests_fail():
    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        await asyncio.sleep(3)
        one_down = await verdict(world)
        assert (one_down.presses, "all reads and writes" in one_down.next_failure) == (True, True)
        await put(world, "n1", KEY, "a", WriteQuorum(n=3, w=2))
        world.crash("n2")
        await asyncio.sleep(3)
        assert "all reads and writes" in (await verdict(world)).clients
        with pytest.raises(QuorumError):
            await get(world, "n1", KEY, ReadQuorum(n=3, r=2))

    in_world(1, WorldOptions(), scenario)


@pytest.mark.parametrize("has_key", [False, True])
def test_health_includes_redis_type_only_once_it_has_keys(has_key):
    async def scenario(world):
        await world.start_all()
        await until(lambda: world.node("n1").view.level == LEVEL_MAX, within_s=10)
        if has_key:
            options = RequestOptions(as_object=True)
            write = Key(b"redis", b"0", b"k"), Value(body=b"v"), {}, options, RequestScope(5)
            await world.ask("n1", lambda api: api.objects.put(*write))
        world.crash("n4")
        world.crash("n5")
        await asyncio.sleep(3)
        found = await verdict(world)
        before, redis, _ = found.clients.partition("'redis'")
        assert bool(redis) is ("'default'" in before) is has_key
        assert found.to_do.index("network") < found.to_do.index("start")

    in_world(
        1,
        WorldOptions(nodes=5, settings=replace(WorldOptions().settings, redis_port=6379)),
        scenario,
    )


def test_health_accounts_for_per_bucket_quorums():
    async def scenario(world):
        await world.start_all()
        bucket = Bucket(KEY.bucket_type, b"ledger")
        await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"w": "all"}))
        world.crash("n3")
        await asyncio.sleep(3)
        found = await verdict(world)
        assert (found.tone, "writes" in found.clients, "ledger" in found.clients) == ("bad", 1, 1)

    in_world(1, WorldOptions(), scenario)


def test_node_is_not_ready_until_rebuilt():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "a", ALL)
        world.crash("n2")
        world.crash("n3")
        world.wipe("n3")
        await world.start("n3")
        await asyncio.sleep(15)
        admin = Api(world.node("n3")).admin
        assert (world.node("n3").is_serving, "rebuilt" in admin.why_not_ready()) == (True, True)
        assert any("n3 cannot be rebuilt" in one.sentence for one in (await verdict(world)).also)
        await world.start("n2")
        await until(lambda: not admin.why_not_ready(), within_s=60)

    in_world(1, WorldOptions(nodes=3, seeds=3), scenario)


def test_health_offers_upgrade_only_when_all_members_support_it():
    async def health(world):
        found = await world.call("n1", lambda node: node.reports.health())
        return found.level, found.can_upgrade, found.nodes[2].version is not None

    async def scenario(world):
        for machine in world.machines.values():
            machine.level_max = LEVEL_MIN
        await world.start_all()
        for name in ("n1", "n2"):
            await install(world, name, LEVEL_MAX)
        assert await health(world) == (LEVEL_MIN, False, True)
        await world.stop("n3")
        await asyncio.sleep(3)
        assert await health(world) == (LEVEL_MIN, False, False)
        world.machines["n3"].level_max = LEVEL_MAX
        await world.start_all()
        assert await health(world) == (LEVEL_MIN, True, True)
        await world.call("n1", lambda node: node.upgrade.raise_cluster_level())
        assert await health(world) == (LEVEL_MAX, False, True)

    in_world(1, WorldOptions(nodes=3, seeds=3), scenario)


def test_health_does_not_report_node_down_if_peers_reach_it():
    async def scenario(world):
        await world.start_all()
        world.network.cut("n1", "n3", next(iter(Cut)))
        await until(lambda: world.peer_status("n1", "n3") == "down", within_s=60, every_s=1)
        cut = await verdict(world)
        assert (cut.tone, cut.away, cut.removable) == ("warn", [], None)

    in_world(1, WorldOptions(), scenario)


@pytest.mark.slow
def test_health_names_joining_node_and_dead_node_blocking_it():
    async def scenario(world):
        for name in world.names[:4]:
            await world.start(name)
        await world.wait_until_healthy()
        world.crash("n3")
        await world.start("n5")
        await asyncio.sleep(15)
        (move,) = (await verdict(world)).also
        assert (move.tone, "n5" in move.sentence, "n3" in move.sentence) == ("warn", True, True)

    in_world(1, WorldOptions(nodes=5), scenario)


def test_malformed_peer_report_is_treated_as_unknown():
    async def scenario(world):
        await world.start_all()
        for report in ([], {"held_bytes": -1, "room_bytes": 1}, float("nan")):
            world.node("n2").reports.report_requests.offers["vitals"] = lambda _, value=report: (
                value
            )
            assert "n2" in (await verdict(world)).unknown

    in_world(1, WorldOptions(), scenario)


@pytest.mark.slow
def test_failed_commit_report_expires_and_history_is_bounded():
    async def scenario(world):
        await world.start_all()
        world.machines["n1"].disk.full = True
        with pytest.raises(DynamoError):
            await put(world, "n1", KEY, "a", ONE)
        world.machines["n1"].disk.full = False
        reports = world.node("n1").reports
        assert (await verdict(world)).troubles == {"n1": "cannot store"}
        await asyncio.sleep(11)
        healed = await verdict(world)
        assert healed.troubles == {}
        assert [one.tone for one in healed.also if "1 write" in one.sentence] == ["ok"]
        await asyncio.sleep(290)
        assert not [one for one in (await verdict(world)).also if "1 write" in one.sentence]
        assert len((await reports.traffic()).notable) == 1
        await asyncio.sleep(3300)
        assert (await reports.traffic()).notable == []
        assert len(reports.recorder.interval_statistics()) in (STEPS, STEPS + 1)

    settings = replace(WorldOptions().settings, heartbeat_interval_s=60.0, gossip_interval_s=60.0)
    alone = WorldOptions(nodes=1, seeds=1, settings=settings)
    in_world(1, alone, scenario, limit_s=4000, excused=["failed to store a write"])


@pytest.mark.slow
def test_request_rates_sum_across_nodes_despite_clock_skew():
    async def scenario(world):
        await world.start_all()
        for _ in range(500):
            reads = (get(world, name, KEY, ReadQuorum(n=3, r=1)) for name in ("n2", "n3"))
            await asyncio.gather(asyncio.sleep(0.2), *reads)
        history = await world.call("n1", lambda node: node.reports.history())
        assert history.steps[-2].gets_s == pytest.approx(10, rel=0.05)
        (hot,) = (await world.call("n1", lambda node: node.reports.traffic())).hot
        assert hot.gets_s == pytest.approx(10, rel=0.35)

    in_world(1, WorldOptions(clocks_ms=10**7), scenario)


def test_key_report_merges_divergent_copies_without_repairing_them():
    async def copies(node):
        return await node.reports.key_copies_report(
            encode_key(KEY), node.properties.properties_of(Bucket(*KEY[:2]))
        )

    async def scenario(world):
        await world.start_all()
        for writer, other in (("n1", "n2"), ("n2", "n1")):
            await world.stop(other)
            await put(world, writer, KEY, writer, ONE)
            await world.start_all()
        for _ in range(2):
            found = await world.call("n1", copies)
            assert [sibling.body for sibling in found.siblings] == [b"n2", b"n1"]
            assert [one.standing for one in found.copies if one.asked] == ["behind", "behind"]
        await put(world, "n1", KEY, "both", ONE, context=decode_context(found.context))
        assert [one.body for one in (await world.call("n2", copies)).siblings] == [b"both"]

    settings = replace(WorldOptions().settings, hinted_handoff=False, anti_entropy=False)
    in_world(1, WorldOptions(nodes=2, settings=settings), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("bucket", [b"", b"b"], ids=["type", "bucket"])
def test_raising_n_val_adds_no_live_replicas_until_placement_changes(bucket):
    async def resize(world, name, n):
        changed = Bucket(KEY.bucket_type, name)
        await world.call("n1", lambda node: node.bucket_properties.change(changed, {"n_val": n}))

    async def scenario(world):
        await world.start_all()
        await resize(world, b"other", 3)
        await resize(world, bucket, 1)
        await world.wait_until_healthy()
        world.crash("n4")
        await until(lambda: world.peer_status("n1", "n4") == "down", within_s=60, every_s=1)
        before = await world.call("n1", lambda node: node.reports.partitions())
        for name in ("n2", "n3"):
            world.machines[name].disk.exhausted = True  # they cannot vote
        await resize(world, bucket, 3)
        await asyncio.sleep(1)
        found = await verdict(world)
        assert (found.live, found.removable) == ([8, 24, 0, 0], None)
        after = await world.call("n1", lambda node: node.reports.partitions())
        assert after.replicas == before.replicas

    in_world(1, WorldOptions(nodes=4), scenario, excused=["a fact could not be written down"])


def test_only_an_incomplete_comparison_is_repeated_soon(monkeypatch):
    counts = [ComparisonCounts(at_ms=0, equal=32 - n, incomplete=n, different=0) for n in (9, 0)]
    monkeypatch.setattr("dynamo.api.admin.count_compared_partitions", Mock(side_effect=counts))

    async def scenario(world):
        await world.start_all()
        for incomplete in (9, 0, 0):
            found = await world.ask("n1", lambda api: api.admin.cluster_reports["comparison"]())
            assert found.incomplete == incomplete
            await asyncio.sleep(3)

    in_world(1, WorldOptions(nodes=3), scenario)

"""A cluster with a long history of machines and buckets works like a new one."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Bucket, encode_bucket
from dynamo.core.objects.generations import Generation
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import BadRequest
from dynamo.node.flush.sweeper import FlushedKeySweeper
from dynamo.rpc.connection import PeerConnection
from tests.search import sized
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

THREE = WorldOptions(nodes=3, partitions=8)
SETTINGS = Bucket(b"default", b"settings")


def daily(day):
    return Bucket(b"default", b"day-%d" % day)


def agree(world):
    return len({frozenset(node.view.gossip_records) for node in world.running_nodes()}) == 1


async def use_buckets(world, days):
    async def use(node, bucket):
        await node.bucket_properties.change(bucket, {"allow_mult": True})
        await node.flusher.flush([bucket])
        await node.bucket_properties.reset(bucket)

    async def use_all(node):
        for at in range(0, len(days), 50):
            await asyncio.gather(*(use(node, daily(day)) for day in days[at : at + 50]))

    await world.call(world.names[0], use_all)


async def replace_oldest_machine(world):
    old, through = world.names[0], world.names[-1]
    world.retire(old)
    new = world.add_machine(join="ask")
    await world.start(new)
    await until(lambda: world.machines[new].is_serving, within_s=120)
    await until(lambda: old not in world.node(through).view.reachable, within_s=60)
    await asyncio.sleep(2)
    await change_membership(world, MembershipChanges(replace={old: new}), at=through)
    await until(lambda: world.node(through).view.is_removed(old), within_s=300, every_s=0.5)
    await until(lambda: not world.describe_disagreements(), within_s=300, every_s=0.5)


def record_calls(monkeypatch, owner, method, measure):
    calls, original = [], getattr(owner, method)

    def recording(self, first, *rest, **options):
        calls.append(measure(first))
        return original(self, first, *rest, **options)

    monkeypatch.setattr(owner, method, recording)
    return calls


def test_history_does_not_multiply_the_cost_of_changes_and_restarts(monkeypatch):
    sent = record_calls(monkeypatch, PeerConnection, "write", len)
    swept = record_calls(monkeypatch, FlushedKeySweeper, "_sweep", bytes)

    async def bytes_to_gossip_changes(world):
        await asyncio.sleep(10)
        sent.clear()
        view = world.node(world.names[0]).view

        async def change(_node):
            view.merge_gossip_record(
                view.properties.change_gossip_record(SETTINGS, {"note": len(sent)}, view.me)
            )

        for _ in range(5):
            await world.call(view.me, change)
            await asyncio.sleep(1)
        assert agree(world)
        return sum(sent)

    async def scenario(world):
        await world.start_all()
        new_bytes = await bytes_to_gossip_changes(world)
        await use_buckets(world, range(sized(150, thorough=1095)))
        for _ in range(sized(1, thorough=180)):
            await replace_oldest_machine(world)
        assert await bytes_to_gossip_changes(world) < 2 * new_bytes

        last = world.names[-1]
        before = world.node(last).view
        await world.stop(last)
        swept.clear()
        await world.start(last)
        after = world.node(last).view
        assert after.generations.known == before.generations.known
        assert after.properties.remembered == before.properties.remembered
        await until(lambda: agree(world) and not after.generations.unswept, within_s=10)
        assert len(swept) < 60

    in_world(1, replace(THREE, nodes=5), scenario, limit_s=100_000)


def test_one_exchange_reconciles_long_histories_in_both_directions(monkeypatch):
    monkeypatch.setattr("dynamo.node.membership.gossip.PENDING_NAMES_MAX", 50)
    monkeypatch.setattr("dynamo.node.membership.gossip.FANOUT", 0)

    async def scenario(world):
        await world.start_all()
        for name, days in ("n1", range(300)), ("n2", range(200, 700)):

            async def learn(node, days=days):
                for day in days:
                    node.view.merge_gossip_record(
                        Generation(encode_bucket(daily(day)), 0, len(days)).to_gossip_record()
                    )

            await world.call(name, learn)
        await world.call("n1", lambda node: node.links.gossip.exchange("n2"))
        assert agree(world)
        assert (
            world.node("n1").view.gossip_records.hash == world.node("n2").view.gossip_records.hash
        )

    in_world(1, replace(THREE, nodes=2), scenario)


def test_limits_are_announced_before_they_are_reached(monkeypatch):
    monkeypatch.setattr("dynamo.core.objects.generations.FLUSHED_BUCKETS_MAX", 5)
    monkeypatch.setattr("dynamo.core.buckets.property_registry.REMEMBERED_BUCKETS_MAX", 5)

    async def scenario(world):
        await world.start_all()
        for days, is_announced in ([0, 1, 2], False), ([3], True):
            await use_buckets(world, days)
            await asyncio.sleep(3)
            report = str(await world.call("n2", lambda node: node.reports.health()))
            assert ("limit on buckets that were ever flushed" in report) == is_announced
            assert ("limit on buckets that ever had custom" in report) == is_announced
        await use_buckets(world, [4, 0])
        with pytest.raises(BadRequest, match="limit of 5"):
            await use_buckets(world, [5])

    in_world(1, THREE, scenario)


def test_missed_property_change_is_reported_and_delivered_on_reconnection():
    async def scenario(world):
        await world.start_all()
        for node in world.running_nodes():
            node.links.gossip._interval_s = 1000
        warnings = []
        await world.ask(
            "n1", lambda api: api.buckets.change_properties(SETTINGS, {"r": 1}, warnings)
        )
        assert not warnings
        split(world, ["n3"], ["n1", "n2"])
        await asyncio.sleep(5)
        await world.ask("n1", lambda api: api.buckets.reset_properties(SETTINGS, warnings))
        assert warnings[0].startswith("unconfirmed-change: n3 ")
        await asyncio.sleep(5)
        world.network.heal_all()
        await until(lambda: len(world.node("n3").view.reachable) > 1, within_s=30)
        await until(lambda: agree(world), within_s=1)

    in_world(1, THREE, scenario)

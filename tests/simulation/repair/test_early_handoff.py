"""A read has its key's hints delivered first, but never fails because of that."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import until
from dynamo.node.repair.handoff import Handoff
from dynamo.node.repair.hint_announcer import HintAnnouncer
from dynamo.node.repair.hint_holders import HintHolders
from dynamo.rpc.messages.hints import HintsDelivered
from tests.simulation.support.key_under_test import with_key

pytestmark = [pytest.mark.simulation]


@pytest.fixture(autouse=True)
def endless_backlog(monkeypatch):
    """Ordinary handoff never reaches the key."""
    monkeypatch.setattr(Handoff, "_begin", lambda _handoff, _target: None)


def after_partition(scenario, bucket_type=b"default", **settings):
    """Run a scenario two seconds after a partition in which only stand-ins stored a write."""

    async def run(key):
        key.isolate(key.others, for_s=6)
        await asyncio.sleep(5)
        assert (await key.ask(key.others[0], "PUT", b"new")).status == 204
        await asyncio.sleep(3)
        await scenario(key)

    with_key(run, bucket_type, anti_entropy=False, **settings)


@pytest.mark.parametrize("entry", ["primaries", "others"])
@pytest.mark.parametrize("query", ["", "?trace=true", "?r=1"])
def test_read_returns_a_write_that_only_stand_ins_hold(entry, query):
    async def scenario(key):
        reply = await key.ask(getattr(key, entry)[0], "GET", query=query)
        assert (reply.status, reply.body) == (200, b"new")
        assert key.took_s < 0.1
        assert key.world.sum_counters()["hints_delivered_early"] > 0

    after_partition(scenario)


@pytest.mark.parametrize("switch", ["hints_before_reads", "hinted_handoff"])
def test_either_switch_restores_the_behaviour_of_the_paper(switch):
    async def scenario(key):
        assert (await key.ask(key.primaries[0], "GET")).status == 404

    after_partition(scenario, **{switch: False})


def test_concurrent_reads_share_one_delivery():
    async def scenario(key):
        # Traced reads ask all replicas at once, so they all arrive before a delivery has ended.
        for name in key.primaries:
            key.world.machines[name].stall_s = lambda: 0.025
        hint_count = sum(node.stores.hints.hint_count for node in key.world.running_nodes())
        await asyncio.gather(
            *[key.ask(name, "GET", query="?trace=true") for name in key.world.names * 5]
        )
        assert key.world.sum_counters()["hints_delivered_early"] <= hint_count

    after_partition(scenario)


@pytest.mark.parametrize(("query", "limit_s"), [("", 0.3), ("?timeout=40", 0.04)])
def test_read_proceeds_without_a_frozen_holder(query, limit_s):
    async def scenario(key):
        for holder in key.others:
            key.world.pause(holder)
        assert (await key.ask(key.primaries[0], "GET", query=query)).status == 404
        assert key.took_s < limit_s
        assert key.world.sum_counters()["hint_waits_failed"] > 0

    after_partition(scenario, b"siblings")


def test_read_does_not_wait_for_disks_that_cannot_store_the_hint():
    async def scenario(key):
        for name in key.primaries:
            key.world.machines[name].stall_s = lambda: 5.0
        assert (await key.ask(key.primaries[0], "GET")).body == b"new"
        assert key.took_s < 0.3

    after_partition(scenario, b"siblings")


def test_rejected_hint_is_requested_again_once_the_disks_have_space():
    async def scenario(key):
        disks = [key.world.machines[name].disk for name in key.primaries]
        for disk in disks:
            disk.full = True
        assert (await key.ask(key.primaries[0], "GET")).status == 404
        assert key.took_s < 0.1
        for disk in disks:
            disk.full = False
        await asyncio.sleep(2)
        assert (await key.ask(key.primaries[0], "GET")).body == b"new"
        assert key.world.sum_counters()["hint_waits_failed"] > 0

    after_partition(scenario, excused=["failed to store a write"])


def test_hint_is_requested_again_once_its_receivers_are_reachable(monkeypatch):
    async def scenario(key):
        with monkeypatch.context() as patch:
            # The key has moved, and the holders cannot reach one of its current primaries yet.
            patch.setattr(Handoff, "receivers", lambda _handoff, _target, _key: ())
            assert (await key.ask(key.primaries[0], "GET")).status == 404
            assert key.took_s < 0.1
        await asyncio.sleep(2)
        assert (await key.ask(key.primaries[0], "GET")).body == b"new"

    after_partition(scenario)


def test_hint_is_requested_again_after_the_placement_has_changed(monkeypatch):
    def deny(_holders, holder, _keys, on_reply):
        """During a move, the hint still belongs to a former primary."""
        asyncio.get_running_loop().call_soon(on_reply, holder, HintsDelivered([], [], []))

    async def scenario(key):
        with monkeypatch.context() as patch:
            patch.setattr(HintHolders, "request_delivery", deny)
            for name in key.primaries:
                assert (await key.ask(name, "GET", query="?r=3")).status == 404
        assert (await key.ask(key.primaries[0], "GET")).status == 404
        # A new announcement would also make the replicas ask again, but it may come too late.
        monkeypatch.setattr(HintAnnouncer, "_update", lambda *_: None)
        placement = key.world.node(key.primaries[0]).view.placement
        record = replace(placement, epoch=placement.epoch + 1).to_gossip_record()

        async def move(node):
            node.view.merge_gossip_record(record)

        for name in key.world.names:
            await key.world.call(name, move)
        await asyncio.sleep(0.5)
        assert (await key.ask(key.primaries[0], "GET")).body == b"new"

    after_partition(scenario)


def test_read_beyond_the_limit_on_waits_is_answered_and_counted(monkeypatch):
    async def scenario(key):
        assert (await key.ask(key.primaries[0], "GET")).status == 404
        assert key.world.sum_counters()["hint_waits_failed"] > 0

    monkeypatch.setattr("dynamo.node.repair.awaited_hints.WAITS_MAX", 0)
    after_partition(scenario)


def test_restarted_replicas_learn_the_keys_again():
    async def scenario(key):
        for name in key.primaries:
            await key.world.stop(name)
            await key.world.start(name)
            await until(lambda name=name: key.world.machines[name].is_serving, within_s=10)
        await asyncio.sleep(2)
        assert (await key.ask(key.primaries[0], "GET")).body == b"new"

    after_partition(scenario)


def test_announcements_end_with_the_last_hint():
    async def scenario(key):
        nodes = list(key.world.running_nodes())
        assert any(node.awaited_hints.by_holder for node in nodes)
        await key.ask(key.primaries[0], "GET", query="?r=3")
        await asyncio.sleep(1)
        assert not any(node.awaited_hints.by_holder for node in nodes)

    after_partition(scenario)

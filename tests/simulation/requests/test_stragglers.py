"""Single requests that meet a straggler in an otherwise idle cluster."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.errors import DeadlineExceeded, StaleEpoch
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace
from tests.simulation.support.asking import get, put, seen_in
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation]

OPTIONS = WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0))
KEY = Key(b"default", b"b", b"k")
WRITE, READ, READ_ALL = WriteQuorum(n=3, w=2), ReadQuorum(n=3, r=2), ReadQuorum(n=3, r=3, pr=3)
SLA_S = 0.3


async def start(world):
    """Store "old" on all primaries. Returns them, and a node that is not a primary."""
    await world.start_all()
    await put(world, "n1", KEY, "old", WriteQuorum(n=3, w=3))
    await asyncio.sleep(1)
    owners = primaries(world.node("n1"), KEY)
    return owners, next(name for name in world.names if name not in owners)


@pytest.mark.parametrize("paused", [1, 2, 3])
def test_write_bypasses_paused_primaries_and_takes_effect_once(paused):
    async def scenario(world):
        owners, other = await start(world)
        for name in owners[:paused]:
            world.pause(name)
        async with asyncio.timeout(SLA_S):
            await put(world, other, KEY, "new", WRITE)
        counters = world.sum_counters()
        assert (counters["coordinators_bypassed"], counters["writes_hedged"]) == (1, paused - 1)
        for name in owners[:paused]:
            world.resume(name)
        await asyncio.sleep(11)
        state = await get(world, other, KEY, READ_ALL)
        assert (len(state), seen_in(state).values) == (2, {"old", "new"})

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("quorum", [replace(WRITE, sloppy=False), replace(WRITE, pw=2)])
def test_write_that_needs_primaries_is_relayed_around_slow_links(quorum):
    async def scenario(world):
        (first, *others), other = await start(world)
        for name in others:
            world.network.link(first, name).base_s = 1.2
        began_s = world.loop.time()
        async with asyncio.timeout(SLA_S):
            await put(world, first, KEY, "new", quorum)
        counters = world.sum_counters()
        assert 1 <= counters["writes_relayed"] <= 4
        assert counters["writes_hedged"] == 0
        world.pause(first)
        state = await get(world, other, KEY, replace(READ, sloppy=False))
        assert world.loop.time() < began_s + 1.2
        assert (len(state), seen_in(state).values) == (2, {"old", "new"})

    in_world(1, OPTIONS, scenario)


def test_traced_write_counts_each_relayed_replica_once_after_a_placement_change(monkeypatch):
    async def traced_write(node):
        trace = Trace(node.stopwatch_s, node.stragglers)
        quorum, value = replace(WRITE, sloppy=False), Value(body=b"new")
        await node.coordinator.put(
            KEY, value, None, quorum, Conflicts.SIBLINGS, RequestScope(5, trace)
        )

    async def scenario(world):
        (first, second, third), _ = await start(world)
        requests, answers = [], []
        monkeypatch.setattr(Trace, "record_request", lambda *args: requests.append(args[1]))
        monkeypatch.setattr(Trace, "record_answer", lambda *args: answers.append(args[1]))
        # The second primary rejects the write after the relays to the third have been sent.
        world.network.link(first, second).base_s = world.network.link(first, third).base_s = 0.4
        world.machines[third].stall_s = lambda: 0.6
        monkeypatch.setattr(world.node(second).replica, "put", reject_as_stale)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.85):
                await world.call(first, traced_write)
        await asyncio.sleep(2)
        assert answers.count(third) == requests.count(third) > 0

    def reject_as_stale(*_):
        raise StaleEpoch("the placement has changed")

    in_world(1, OPTIONS, scenario)


def test_relay_does_not_acknowledge_a_write_for_stalled_primaries():
    async def scenario(world):
        (first, *others), _ = await start(world)
        for name in others:
            world.pause(name)
        with pytest.raises(DeadlineExceeded) as caught:
            await put(world, first, KEY, "new", replace(WRITE, sloppy=False), timeout_s=1)
        assert world.sum_counters()["writes_relayed"] == 4
        assert (caught.value.acks, caught.value.definite) == (1, False)

    in_world(1, OPTIONS, scenario)


def test_relayed_write_delays_tombstone_collection_on_the_relay():
    async def scenario(world):
        (first, *others), other = await start(world)
        await asyncio.sleep(2)
        node = world.node(other)
        tracker, partition = node.stores.watch, node.view.ring.partition_of(encode_key(KEY))
        before = tracker.now()
        assert tracker.has_no_removal_since(partition, before)
        for name in others:
            world.network.link(first, name).base_s = 1.2
        await put(world, first, KEY, "new", replace(WRITE, sloppy=False))
        await asyncio.sleep(0.1)
        assert not tracker.has_no_removal_since(partition, before)

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("hedge_delay_s", [0, 1])
def test_hedge_delay_setting_postpones_stand_ins(hedge_delay_s):
    async def scenario(world):
        (first, *others), _ = await start(world)
        for name in others:
            world.machines[name].stall_s = lambda: 100
        began_s = world.loop.time()
        await put(world, first, KEY, "new", WRITE)
        return world.loop.time() - began_s

    options = replace(OPTIONS, settings=replace(OPTIONS.settings, hedge_delay_s=hedge_delay_s))
    expected_s = hedge_delay_s or options.settings.replica_timeout_s
    assert expected_s <= in_world(1, options, scenario) <= expected_s + SLA_S


def test_write_that_times_out_while_probing_has_no_effect():
    async def scenario(world):
        owners, other = await start(world)
        for name in owners:
            world.pause(name)
        with pytest.raises(DeadlineExceeded) as caught:
            await put(world, other, KEY, "new", replace(WRITE, pw=1), timeout_s=0.5)
        assert caught.value.definite
        for name in owners:
            world.resume(name)
        await asyncio.sleep(1)
        assert seen_in(await get(world, other, KEY, READ_ALL)).values == {"old"}

    in_world(1, OPTIONS, scenario)


def test_only_sloppy_reads_see_a_write_that_is_waiting_for_stalled_disks():
    async def scenario(world):
        owners, other = await start(world)
        for name in owners:
            world.machines[name].stall_s = lambda: 100
        await put(world, other, KEY, "new", WRITE)
        for name, quorum in ((other, READ), (owners[0], READ), (owners[0], replace(READ, r=1))):
            assert seen_in(await get(world, name, KEY, quorum)).values == {"old", "new"}
        assert seen_in(await get(world, other, KEY, replace(READ, sloppy=False))).values == {"old"}

    in_world(1, OPTIONS, scenario)


def test_read_waits_for_primaries_that_are_slow_but_still_responding():
    async def scenario(world):
        owners, other = await start(world)
        for name in owners:
            world.machines[name].engine.cache.evict_all()
            world.machines[name].engine.read_s = lambda: 0.4
        assert seen_in(await get(world, other, KEY, READ)).values == {"old"}

    in_world(1, replace(OPTIONS, read_s=(0.001, 0.005)), scenario)


@pytest.mark.parametrize("paused", [1, 2, 3])
def test_traced_read_lists_stragglers_instead_of_waiting_for_them(paused):
    async def traced_read(node):
        trace = Trace(node.stopwatch_s, node.stragglers)
        await node.coordinator.get(KEY, READ, RequestScope(5, trace))
        await trace.wait_for_all_answers(node.ctx.clock_s() + 5)
        return trace.receipt()

    async def scenario(world):
        owners, other = await start(world)
        for name in owners[:paused]:
            world.pause(name)
        async with asyncio.timeout(SLA_S):
            receipt = await world.call(other, traced_read)
        assert {*receipt.stragglers} == {*owners[:paused]}
        assert world.sum_counters()["reads_rerouted"] == (paused > 1)

    in_world(1, OPTIONS, scenario)

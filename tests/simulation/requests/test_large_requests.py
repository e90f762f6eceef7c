"""Concurrent large requests stay within each node's memory budget, and all succeed."""

import asyncio
import gc
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.api.memory import budget
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.ids import encode_key
from dynamo.core.values import Value
from dynamo.node.peers.large_states import LargeStateTransfer
from dynamo.node.requests.key_request import KeyRequest
from dynamo.node.requests.reads.quorum_read import QuorumRead
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.quorum_write import QuorumWrite
from tests.simulation.support.asking import key_of
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

MIB = 2**20
BODY = bytes(MIB + 1)
KEYS = [key_of(f"k{number}") for number in range(20)]
SCOPE = RequestScope(60.0)
FIVE = WorldOptions(nodes=5)


@pytest.fixture
def small_queues(monkeypatch):
    """The default limits, scaled so that `BODY` corresponds to 20 MB."""
    monkeypatch.setattr(budget, "_WORK_BYTES_MIN", 0)
    settings = replace(FIVE.settings, object_bytes_max=2 * MIB, queued_bytes_max=7 * MIB // 2)
    return replace(FIVE, settings=settings)


def put(world, at, key, body=BODY, options=NO_OPTIONS):
    value = Value(body=body, content_type="a/b", modified_at_ms=world.node(at).wall_ms())
    return world.ask(at, lambda api: api.objects.put(key, value, None, options, SCOPE))


async def get(world, at, key):
    view = await world.ask(at, lambda api: api.objects.get(key, NO_OPTIONS, SCOPE))
    return view.exists and view.values[0][1].body == BODY


async def delete(world, at, key):
    result = await world.ask(at, lambda api: api.objects.delete(key, None, NO_OPTIONS, SCOPE))
    return result.was_there


def reserved(world):
    return max(machine.api.memory.reserved_bytes for machine in world.machines.values())


def primaries_and_others(world, key):
    primaries = world.node("n1").view.primaries(encode_key(key))
    return primaries, [name for name in world.names if name not in primaries]


@pytest.mark.parametrize("seed", range(3))
def test_concurrent_large_requests_succeed_and_release_their_memory(small_queues, seed):
    async def scenario(world):
        await world.start_all()
        rng = world.rng("clients")
        for step in (put, get, delete):
            large = asyncio.gather(*(step(world, rng.choice(world.names), key) for key in KEYS))
            while not large.done():
                await put(world, rng.choice(world.names), key_of("small"), b"v")
                assert reserved(world) < 5 * MIB
            assert all(await large)
            await asyncio.sleep(3)
            assert reserved(world) == 0
            # The garbage collector is disabled, so this finds values held by reference cycles.
            holders = QuorumRead | QuorumWrite | KeyRequest
            assert [type(found) for found in gc.get_objects() if isinstance(found, holders)] == []

    in_world(seed, small_queues, scenario)


def test_write_that_awaits_a_stalled_replica_does_not_hold_up_others(small_queues):
    async def scenario(world):
        await world.start_all()
        world.pause("n3")
        stalled = asyncio.create_task(put(world, "n1", KEYS[0], options=RequestOptions(w=3)))
        await asyncio.sleep(0.2)
        other = asyncio.create_task(put(world, "n1", KEYS[1]))
        await asyncio.sleep(0.01)
        memory = world.machines["n1"].api.memory
        assert not stalled.done()
        assert memory.waiting_count == 0
        assert memory.reserved_bytes >= len(BODY), "the stalled write still counts"
        world.resume("n3")
        await asyncio.gather(stalled, other)

    in_world(1, replace(small_queues, nodes=3), scenario)


@pytest.mark.parametrize("step", [get, delete])
@pytest.mark.parametrize("is_replica", [True, False])
def test_first_request_after_restart_waits_before_fetching_value(monkeypatch, step, is_replica):
    async def scenario(world):
        await world.start_all()
        primaries, others = primaries_and_others(world, KEYS[0])
        at = primaries[0] if is_replica else others[0]
        await put(world, at, KEYS[0])
        await asyncio.sleep(1)
        world.crash(at)
        await world.start(at)
        await asyncio.sleep(5)
        memory = world.machines[at].api.memory
        lease = memory.work.charge("other", 2**30)
        fetches = []
        with monkeypatch.context() as patch:
            patch.setattr(LargeStateTransfer, "_fetch", lambda *call: fetches.append(call))
            request = asyncio.create_task(step(world, at, KEYS[0]))
            await asyncio.sleep(15)  # longer than a state may be held
        assert (memory.waiting_count, fetches) == (1, [])
        memory.work.release(lease)
        assert await request
        assert await get(world, at, KEYS[0]) == (step is get)
        size_bytes = world.machines[at].api.objects.expected_size_bytes(KEYS[0])
        assert (size_bytes > MIB) == (step is get)

    in_world(1, FIVE, scenario)


def test_wait_for_memory_does_not_use_up_grace_period():
    async def scenario(world):
        await world.start_all()
        (at, *slow), _ = primaries_and_others(world, KEYS[0])
        work = world.machines[at].api.memory.work
        lease = work.charge("other", 2**30)
        write = asyncio.create_task(put(world, at, KEYS[0], bytes(MIB // 2)))
        await asyncio.sleep(5)
        for name in slow:
            world.pause(name)
        work.release(lease)
        await asyncio.sleep(0.7)
        assert not write.done()
        for name in slow:
            world.resume(name)
        await write

    in_world(1, FIVE, scenario)


def test_frozen_replica_holds_memory_only_briefly():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEYS[0], bytes(3 * MIB))  # opens the whole window
        await asyncio.sleep(1)
        world.pause("n3")
        began_s = world.loop.time()
        await asyncio.gather(*(put(world, "n1", key) for key in KEYS))
        # The read of clocks goes to n3, and is hedged after one round trip.
        assert world.loop.time() - began_s < 0.4, "all share a hedged read, and then one write"
        assert reserved(world) > 0
        await asyncio.sleep(0.2)
        assert reserved(world) == 0

    distant = LatencyProfile(base_s=(0.05, 0.05), spike_share=0)
    in_world(1, WorldOptions(nodes=3, weather=distant), scenario)


@pytest.mark.parametrize(("size", "hint_count"), [(MIB // 2, 1), (MIB, 0)])
def test_hint_that_does_not_fit_in_the_disk_queue_is_not_counted(small_queues, size, hint_count):
    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        await asyncio.sleep(10)
        await put(world, "n1", KEYS[0], bytes(size))
        await asyncio.sleep(1)
        assert world.node("n1").stores.hints.hint_count == hint_count
        assert world.sum_counters()["hints_kept_by_coordinator"] == hint_count

    in_world(1, replace(small_queues, nodes=3), scenario)

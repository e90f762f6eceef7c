"""How the window of a link to a peer follows the link's speed, and nothing else."""

import asyncio

import pytest

from dynamo.node.transfers.measured_link import DELAY_S_MAX, FORGOTTEN_AFTER_S, MeasuredLink
from dynamo.node.transfers.message_sizes import payload_bytes
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import ReplicaPut
from tests.unit.node.replicas import N2


class Queue:
    """A link that sends messages in order. Only writes wait for the peer's disk."""

    def __init__(self, bytes_per_s, latency_s=0.001, disk_s=0.0):
        self.bytes_per_s = bytes_per_s
        self._latency_s = latency_s
        self._disk_s = disk_s
        self._loop = asyncio.get_running_loop()
        self._free_s = 0.0
        self.longest_wait_s = 0.0

    def send(self, node, request, _timeout_s, on_reply):
        now_s = self._loop.time()
        self._free_s = max(self._free_s, now_s) + payload_bytes(request) / self.bytes_per_s
        self.longest_wait_s = max(self.longest_wait_s, self._free_s - now_s)
        disk_s = self._disk_s if request.is_write else 0.0
        self._loop.call_at(self._free_s + self._latency_s + disk_s, on_reply, node, Done())

    def measured(self):
        return MeasuredLink(N2, self.send, timeout_s=2.0, usual_round_trip_s=lambda: 0.001)


async def send_batches(link, duration_s):
    """Send one batch of the window's size after another, as handoff does."""
    clock_s = asyncio.get_running_loop().time
    until_s = clock_s() + duration_s
    while clock_s() < until_s and not link.is_obsolete:
        await link.window.admit(TrafficLane.REPAIR)
        size_bytes = link.window.size_bytes
        await link.call(ReplicaPut(b"k", bytes(size_bytes), ""), 10, TrafficLane.REPAIR, size_bytes)


@pytest.mark.parametrize("bytes_per_s", [30_000, 500_000, 5_000_000])
async def test_window_settles_near_the_target_delay_and_shows_the_speed(bytes_per_s):
    link = Queue(bytes_per_s).measured()
    await send_batches(link, 15)
    assert DELAY_S_MAX / 3 < link.window.size_bytes / bytes_per_s < 2 * DELAY_S_MAX
    assert link.is_slow
    assert link.is_full
    assert link.bytes_per_s == pytest.approx(bytes_per_s, rel=0.15)


@pytest.mark.parametrize("fault", [{"latency_s": 0.5}, {"disk_s": 1.5}])
async def test_latency_or_slow_disk_does_not_make_a_link_slow(fault):
    link = Queue(10**9, **fault).measured()
    await send_batches(link, 20)
    assert link.is_obsolete
    assert not link.is_slow


async def test_window_follows_a_link_that_gets_slower_and_then_recovers():
    queue = Queue(1_000_000)
    link = queue.measured()
    await send_batches(link, 5)
    queue.bytes_per_s = 100_000
    await send_batches(link, 10)
    assert link.window.size_bytes < 50_000
    queue.bytes_per_s = 10**9
    await send_batches(link, 1)
    assert link.is_obsolete


async def test_senders_that_share_a_queue_keep_its_delay_below_the_timeouts():
    queue = Queue(120_000)
    await asyncio.gather(*(send_batches(queue.measured(), 60) for _ in range(4)))
    assert queue.longest_wait_s < 1.5


async def test_unused_link_is_forgotten():
    link = Queue(50_000).measured()
    await send_batches(link, 5)
    await asyncio.sleep(FORGOTTEN_AFTER_S - 10)
    assert not link.is_obsolete
    assert not link.is_full
    await asyncio.sleep(10)
    assert link.is_obsolete

"""A store counts as cold while its process spends much time waiting for pages."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from chaos.simulation.loop import simulate
from dynamo.storage.disk import readers

pytestmark = pytest.mark.core


@pytest.fixture
def system(monkeypatch):
    """The count of page faults, and what a probe of the disk finds."""
    system = SimpleNamespace(faults=0, other_faults=0, pages_read=0, read_s=None)
    monkeypatch.setattr(
        readers,
        "count_major_faults",
        lambda of_thread=False: system.faults + (0 if of_thread else system.other_faults),
    )
    monkeypatch.setattr(readers, "_time_page_read", lambda _: system.read_s)
    monkeypatch.setattr(readers.ReaderThreads, "run", lambda _, read, on_done: on_done(read()))
    return system


def coldness(system, steps):
    """Whether the store is cold after each step: page faults, pages read by threads, a pause."""
    cold_flags = []

    async def main(loop):
        reading, seen = (
            readers.ReaderThreads(None, cold_flags.append, lambda: system.pages_read),
            [],
        )
        for faults, pages_read, wait_s in steps:
            system.faults += faults
            system.pages_read += pages_read
            await asyncio.sleep(wait_s)
            seen.append(cold_flags[-1])
        reading.close()
        return seen

    return simulate(main, limit_s=100)


def test_store_on_fast_disk_is_marked_cold_briefly_after_many_page_faults(system):
    system.read_s = 0.0001
    steps = [(1, 0, 0.5), (1, 0, 0.1), (300, 0, 0.1), (0, 0, 0.5), (0, 0, 1)]
    assert coldness(system, steps) == [False, False, True, True, False]


@pytest.mark.parametrize("read_s", [0.001, None])
def test_store_on_slow_disk_stays_cold_while_page_faults_continue(system, read_s):
    system.read_s = read_s
    steps = [(0, 0, 1), (1, 0, 8), (0, 1, 8), (0, 1, 8), (0, 0, 4)]
    assert coldness(system, steps) == [False, True, True, True, False]


def test_store_on_fast_disk_is_marked_cold_if_latency_or_read_rate_rises(system):
    cold_flags = []

    async def main(loop):
        reading, seen = (
            readers.ReaderThreads(None, cold_flags.append, lambda: system.pages_read),
            [],
        )
        for system.read_s, per_s in ((0.0001, 600), (0.001, 600), (0.0001, 600), (0.0001, 6000)):
            for _ in range(200):
                system.faults += per_s // 100
                await asyncio.sleep(0.01)
            seen.append(cold_flags[-1])
        reading.close()
        return seen

    assert simulate(main, limit_s=10) == [False, True, False, True]


@pytest.mark.parametrize(("read_s", "is_cold"), [(0.0001, False), (0.001, True)])
def test_checkpoint_page_faults_count_only_on_slow_disk(system, read_s, is_cold):
    cold_flags, system.read_s = [], read_s

    async def main(loop):
        reading = readers.ReaderThreads(None, cold_flags.append, lambda: 0)
        for _ in range(40):
            system.other_faults += 500
            await asyncio.sleep(0.05)
        reading.close()

    simulate(main, limit_s=10)
    assert cold_flags[-1] is is_cold


def test_cpu_contention_does_not_mark_store_as_cold(system):
    cold_flags = []

    async def main(loop):
        reading = readers.ReaderThreads(None, cold_flags.append, lambda: system.pages_read)
        for system.read_s in [0.0001, 0.01, 0.01, 0.01] * 30:
            system.faults += 30
            await asyncio.sleep(0.05)
        reading.close()

    simulate(main, limit_s=10)
    assert not any(cold_flags[-60:])


def test_idle_store_is_sampled_rarely_but_cold_cache_is_detected_quickly(system):
    cold_flags = []

    async def main(loop):
        reading = readers.ReaderThreads(None, cold_flags.append, lambda: system.pages_read)
        await asyncio.sleep(5.01)
        assert len(cold_flags) <= 11
        system.faults += 100
        await asyncio.sleep(0.5)
        reading.close()

    simulate(main, limit_s=10)
    assert cold_flags[-1]


def test_time_page_read_returns_none_for_missing_file(tmp_path):
    assert readers._time_page_read(tmp_path / "missing") is None


async def test_pending_delay_tracks_last_read_or_current_wait(monkeypatch):
    loop, disk, ends = asyncio.get_running_loop(), threading.Semaphore(0), asyncio.Queue()
    now = SimpleNamespace(s=10.0)
    monkeypatch.setattr(loop, "time", lambda: now.s)
    monkeypatch.setattr(readers.ReaderThreads, "_sample_misses", lambda *_: None)
    reading, delays_s = readers.ReaderThreads(None, lambda _: None, lambda: 0), []
    for _ in range(2):
        reading.run(disk.acquire, ends.put_nowait)
    for now.s in (13.0, 17.0):
        delays_s.append(reading.pending.delay_s)
        disk.release()
        await ends.get()
        delays_s.append(reading.pending.delay_s)
    reading.close()
    assert delays_s == [3, 3, 4, 0]

"""Free memory is released once after each spell of work, and never during it."""

import asyncio
import gc
import weakref

import pytest

from chaos.simulation.loop import simulate
from dynamo.process.idle_memory import (
    PERIOD_S,
    RequestActivity,
    release_when_idle,
    releasing_idle_memory,
)


def periods_with_a_release(load_by_period):
    """Each period's load consists of its CPU time, its requests, and those running at its end."""
    loads = [(0, 0, 0)]
    periods = []

    def cpu_s():
        return sum(used_s for used_s, _, _ in loads)

    def requests():
        return RequestActivity(sum(count for _, count, _ in loads), in_flight=loads[-1][2])

    async def scenario(_loop):
        task = asyncio.create_task(
            release_when_idle(lambda: periods.append(len(loads) - 2), cpu_s, requests)
        )
        await asyncio.sleep(0.01)
        for load in load_by_period:
            loads.append(load)
            await asyncio.sleep(PERIOD_S)
        task.cancel()

    simulate(scenario)
    return periods


@pytest.mark.parametrize(
    ("cpu_s_by_period", "expected_periods"),
    [
        ([0.01] * 9, []),
        ([3] * 9, []),
        ([3, 3, 0.01, 0.01, 0.01], [2]),
        ([3, 0, 3, 0], [1, 3]),
        ([3, 0.4], [1]),
        ([0.8, 0, 0.8, 0], [3]),
        ([0.8] * 9, []),
    ],
)
def test_memory_is_released_in_the_first_idle_period_after_work(cpu_s_by_period, expected_periods):
    assert periods_with_a_release([(cpu_s, 0, 0) for cpu_s in cpu_s_by_period]) == expected_periods


@pytest.mark.parametrize(("requests", "in_flight"), [(50, 0), (0, 1)])
def test_node_that_serves_requests_with_little_cpu_time_is_not_paused(requests, in_flight):
    starved = [(0.1, requests, in_flight)] * 3
    assert periods_with_a_release([(3, 5000, 8), *starved, (0.01, 0, 0)]) == [4]


def test_monitoring_probes_do_not_prevent_the_release():
    assert periods_with_a_release([(3, 5000, 8), (0.01, 10, 0)]) == [1]


@pytest.mark.linux
async def test_release_frees_reference_cycles(monkeypatch):
    class Connection:
        pass

    async def release_at_once(release, _cpu_s, _requests):
        release()

    monkeypatch.setattr("dynamo.process.idle_memory.release_when_idle", release_at_once)
    connection = Connection()
    connection.cycle = connection
    reference = weakref.ref(connection)
    gc.collect()  # moves it to the oldest generation
    del connection
    async with releasing_idle_memory(lambda: RequestActivity(0, 0)):
        await asyncio.sleep(0)
    assert reference() is None

"""Free memory is released once after each spell of work, and never during it."""

import asyncio
import gc
import weakref

import pytest

from chaos.simulation.loop import simulate
from dynamo.process.idle_memory import PERIOD_S, release_when_idle, releasing_idle_memory


@pytest.mark.parametrize(
    ("cpu_s_by_period", "expected_periods"),
    [
        ([0.01] * 9, []),
        ([3] * 9, []),
        ([3, 3, 0.01, 0.01, 0.01], [2]),
        ([3, 0, 3, 0], [1, 3]),
        ([0.4, 0, 0.4, 0, 0.4, 0], [5]),
        ([0.4] * 9, []),
    ],
)
def test_memory_is_released_in_the_first_idle_period_after_work(cpu_s_by_period, expected_periods):
    used_s = []
    periods = []

    async def scenario(_loop):
        task = asyncio.create_task(
            release_when_idle(lambda: periods.append(len(used_s) - 1), lambda: sum(used_s))
        )
        await asyncio.sleep(0.01)
        for cpu_s in cpu_s_by_period:
            used_s.append(cpu_s)
            await asyncio.sleep(PERIOD_S)
        task.cancel()

    simulate(scenario)
    assert periods == expected_periods


@pytest.mark.linux
async def test_release_frees_reference_cycles(monkeypatch):
    class Connection:
        pass

    async def release_at_once(release, _cpu_s):
        release()

    monkeypatch.setattr("dynamo.process.idle_memory.release_when_idle", release_at_once)
    connection = Connection()
    connection.cycle = connection
    reference = weakref.ref(connection)
    gc.collect()  # moves it to the oldest generation
    del connection
    async with releasing_idle_memory():
        await asyncio.sleep(0)
    assert reference() is None

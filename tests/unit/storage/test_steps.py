"""A step restarts instead of waiting for the disk, unless it has had side effects."""

import asyncio

import pytest

from chaos.simulation.loop import simulate
from dynamo.errors import BadRequest
from dynamo.storage import steps
from dynamo.storage.engine import PutRow
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table

pytestmark = pytest.mark.core

OBJECTS = Table.OBJECTS
KEYS = [b"%02d" % number for number in range(50)]
READ_S = 0.001


def on_cold_store(scenario):
    """Returns the scenario's result, how many reads it took in series, and how many stalls."""

    async def main(loop):
        disk, stalls = SimulatedDisk(), []
        disk.store([PutRow(OBJECTS, key, b"v") for key in KEYS])
        engine = MemoryEngine(disk)
        engine.set_cold(True)
        engine.read_s, engine.on_stall = lambda: READ_S, stalls.append
        return await scenario(engine), round(loop.time() / READ_S), len(stalls)

    return simulate(main, limit_s=10)


@pytest.mark.parametrize(
    "read",
    [
        lambda engine: engine.get_all(OBJECTS, KEYS),
        lambda engine: engine.scan(OBJECTS, b"", None, 100),
        lambda engine: engine.keys(OBJECTS, b"", None, 100),
        lambda engine: engine.may_hold(OBJECTS, [(key, key + b"x") for key in KEYS]),
    ],
)
def test_only_reads_within_a_step_load_pages_off_event_loop(read):
    async def in_step(engine):
        return len(await engine.steps.run(read, engine))

    async def outside(engine):
        return len(read(engine))

    assert on_cold_store(in_step) == (len(KEYS), 1, 0)
    assert on_cold_store(outside)[2] > 0


def test_step_does_not_restart_after_commit():
    async def scenario(engine):
        def step():
            engine.commit([PutRow(Table.META, b"k", b"v")], lambda _: None)
            return engine.get(OBJECTS, KEYS[0])

        await engine.steps.run(step)
        await engine.close()
        return engine.commit_counts.batches

    assert on_cold_store(scenario) == (1, 0, 1)


def test_respond_is_called_once_and_outside_step():
    async def scenario(engine):
        answers = []

        def refuse():
            raise BadRequest(engine.get(OBJECTS, KEYS[0]).decode())

        def respond(answer):
            answers.append(type(answer))
            engine.get(OBJECTS, KEYS[1])

        engine.steps.run_and_respond(refuse, respond)
        await asyncio.sleep(5 * READ_S)
        return answers

    assert on_cold_store(scenario) == ([BadRequest], 5, 1)


def test_nested_step_runs_once():
    async def scenario(engine):
        found = []

        def outer():
            engine.steps.start(lambda: found.append(engine.get(OBJECTS, KEYS[0])))
            engine.get(OBJECTS, KEYS[1])

        engine.steps.start(outer)
        await asyncio.sleep(5 * READ_S)
        return found

    assert on_cold_store(scenario)[0] == [b"v"]


def test_a_step_runs_again_at_its_deadline_if_the_disk_hangs():
    async def scenario(engine):
        engine.read_s, clock_s, runs_s = lambda: 2.0, asyncio.get_running_loop().time, []

        def step():
            runs_s.append(clock_s())
            if clock_s() < 1:
                engine.get(OBJECTS, KEYS[0])

        engine.steps.start(step, until_s=1)
        await asyncio.sleep(3)
        return runs_s

    assert on_cold_store(scenario)[0] == [0, 1]


def test_step_finishes_even_if_pages_are_always_evicted():
    async def scenario(engine):
        def step():
            engine.cache.evict_all()
            return engine.get(OBJECTS, KEYS[0])

        return await engine.steps.run(step)

    assert on_cold_store(scenario) == (b"v", steps.RESTARTS_MAX, 1)


def test_costly_step_blocks_once_restart_budget_is_spent():
    async def scenario(engine):
        costs_s = []
        engine.steps = steps.RestartableReadRunner(engine, lambda: sum(costs_s))

        def long_script():
            costs_s.append(steps.WASTED_S_MAX / 4)
            return [engine.get(OBJECTS, key) for key in KEYS]

        return len(await engine.steps.run(long_script)), len(costs_s)

    assert on_cold_store(scenario) == ((len(KEYS), 5), 4, len(KEYS) - 4)

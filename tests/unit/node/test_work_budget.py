"""Invariants of the work budget, under random mixes of short and long computations."""

import asyncio
import random
from collections import Counter

import pytest

from dynamo.node import work_budget
from dynamo.node.work_budget import SLICE_STEPS, TURN_STEPS, WorkBudget

SEEDS = range(20)


@pytest.fixture(autouse=True)
def no_wait_limit(monkeypatch):
    monkeypatch.setattr(work_budget, "WAIT_S_MAX", 3600.0)


class Trial:
    """Runs computations on one budget, and records who worked in each event loop iteration."""

    def __init__(self):
        self.budget = WorkBudget(asyncio.get_running_loop())
        self.iteration = 0
        self.steps_by_iteration = Counter()
        self.steps_by_job = Counter()
        self.jobs = []

    def start(self, piece_steps, pieces):
        self.jobs.append(asyncio.create_task(self._compute(len(self.jobs), piece_steps, pieces)))

    async def _compute(self, job, piece_steps, pieces):
        share = self.budget.new_share()
        for _ in range(pieces):
            await share.spend(piece_steps)
            self.steps_by_job[job] += piece_steps
            if share.steps >= SLICE_STEPS:
                self.steps_by_iteration[self.iteration] += piece_steps

    async def iterate(self):
        await asyncio.sleep(0)
        self.iteration += 1

    async def finish(self):
        while not all(job.done() for job in self.jobs):
            await self.iterate()
            assert self.iteration < 5000, "a computation is stuck"


def finishes_without_waiting(coroutine):
    try:
        coroutine.send(None)
    except StopIteration:
        return True
    coroutine.close()
    return False


@pytest.mark.parametrize("seed", SEEDS)
async def test_iterations_are_bounded_and_short_requests_never_wait(seed):
    rng = random.Random(seed)
    trial = Trial()
    piece_steps_max = rng.choice([SLICE_STEPS // 2, TURN_STEPS, 3 * TURN_STEPS])
    connection = trial.budget.new_share()
    for _ in range(30):
        for _ in range(rng.choice([0, 0, 0, 1, 15])):
            trial.start(rng.randint(1, piece_steps_max), rng.randint(1, 12))
        if trial.jobs and rng.random() < 0.3:
            rng.choice(trial.jobs).cancel()
        for share in (trial.budget.new_share(), connection):
            assert finishes_without_waiting(share.spend(rng.randrange(SLICE_STEPS)))
        connection.restart()
        await trial.iterate()
    await trial.finish()

    # The budget is renewed in the middle of an iteration, which therefore overlaps two turns.
    assert max(trial.steps_by_iteration.values()) <= 2 * (
        TURN_STEPS + SLICE_STEPS + piece_steps_max
    )
    for _ in range(work_budget.DEBT_TURNS_MAX + 1):
        await trial.iterate()
    assert finishes_without_waiting(trial.budget.new_share().spend(TURN_STEPS))


@pytest.mark.parametrize("seed", SEEDS)
async def test_waiters_advance_equally_whatever_the_size_of_their_pieces(seed):
    rng = random.Random(seed)
    trial = Trial()
    for _ in range(rng.randint(6, 12)):
        trial.start(rng.randint(TURN_STEPS // 2, 3 * TURN_STEPS), 1000)
    for _ in range(500):
        await trial.iterate()
    for job in trial.jobs:
        job.cancel()
    await trial.finish()

    progress = [trial.steps_by_job[job] for job in range(len(trial.jobs))]
    assert min(progress) >= 0.6 * max(progress)


@pytest.mark.parametrize("piece_steps", [100, SLICE_STEPS, 5 * TURN_STEPS])
async def test_lone_computation_gets_the_whole_budget_of_every_iteration(piece_steps):
    trial = Trial()
    trial.start(piece_steps, 200)
    await trial.finish()
    assert trial.iteration == pytest.approx(200 * piece_steps / TURN_STEPS, abs=5)


async def test_budgets_on_one_event_loop_are_independent():
    busy = Trial().budget
    await busy.new_share().spend(TURN_STEPS)
    assert not finishes_without_waiting(busy.new_share().spend(TURN_STEPS))
    assert finishes_without_waiting(Trial().budget.new_share().spend(TURN_STEPS))


async def test_overdue_waiters_run_although_the_budget_is_used_up(monkeypatch):
    monkeypatch.setattr(work_budget, "WAIT_S_MAX", 0.0)
    trial = Trial()
    for _ in range(100):
        trial.start(TURN_STEPS, 1)
    await trial.finish()
    assert trial.iteration < 10


async def test_request_stops_waiting_for_others_after_half_of_its_timeout():
    trial = Trial()
    for _ in range(100):
        trial.start(TURN_STEPS, 1)
    await trial.iterate()
    await trial.budget.new_share(timeout_s=0).spend(2 * TURN_STEPS)
    assert len(trial.steps_by_job) < 10
    await trial.finish()


async def test_computations_yield_but_do_not_queue_without_fairness():
    trial = Trial()
    trial.budget = WorkBudget(asyncio.get_running_loop(), is_fair=False)
    for _ in range(100):
        trial.start(TURN_STEPS, 5)
    await trial.finish()
    assert 5 <= trial.iteration < 10

"""The invariants of the memory budget, on virtual time."""

import asyncio
import random

import pytest

from chaos.simulation.loop import simulate
from dynamo.api.memory.budget import MemoryBudget
from dynamo.api.memory.buffers import Reservation
from dynamo.api.memory.disconnects import READ_BYTES_PER_S_MIN
from dynamo.errors import Overloaded

MB = 10**6
BUFFER_BYTES_MAX = 200 * MB
WORK_BYTES_MAX = 20 * MB
FOREVER_S = 10_000


def run(scenario):
    simulate(lambda _loop: scenario(MemoryBudget(BUFFER_BYTES_MAX, WORK_BYTES_MAX)))


def now_s():
    return asyncio.get_running_loop().time()


class Client:
    """One request, which checks the limits after each step."""

    def __init__(self, budget, group, size_mb, *, pause_s=0.001, work_s=0.1, stalls_at_mb=None):
        self.budget = budget
        self.group = group
        self.size_mb = size_mb
        self.pause_s = pause_s
        self.work_s = work_s
        self.stalls_at_mb = stalls_at_mb
        self.unsent_bytes = 0
        self.sent_bytes = 0
        self.is_executing = False
        self.reservation = Reservation(budget.buffers, self)

    def start(self, steps):
        self.task = asyncio.create_task(steps(self))
        self.task.add_done_callback(lambda _: self.reservation.release())
        return self.task

    def abort(self):
        assert self.stalls_at_mb is not None, "only stalled clients are disconnected"
        self.task.cancel()

    async def pause(self, done_mb):
        assert self.budget.buffers.input_bytes <= BUFFER_BYTES_MAX
        assert self.budget.buffers.output_bytes <= BUFFER_BYTES_MAX
        await asyncio.sleep(FOREVER_S if done_mb == self.stalls_at_mb else self.pause_s)

    async def work(self, *, is_upload):
        queue = self.budget.work
        lease = await queue.acquire(self.group, self.size_mb * MB, 300, 600, is_upload=is_upload)
        try:
            assert queue.reserved_bytes <= BUFFER_BYTES_MAX // 2 + WORK_BYTES_MAX // 4
            await asyncio.sleep(self.work_s)
        finally:
            queue.release(lease)

    async def upload(self, *, is_size_known=True):
        for done_mb in range(1, self.size_mb + 1):
            sizes = self.group, done_mb * MB, self.size_mb * MB if is_size_known else 50 * MB
            if not self.reservation.try_input(*sizes, is_size_known=is_size_known):
                await self.reservation.wait_for_input(*sizes, 600, is_size_known=is_size_known)
            await self.pause(done_mb)
        self.reservation.end_input()
        await self.work(is_upload=True)

    async def upload_chunked(self):
        await self.upload(is_size_known=False)

    async def download(self):
        await self.reservation.wait_for_output(self.group, self.size_mb * MB, 600)
        await self.work(is_upload=False)
        self.sent_bytes = self.size_mb * MB
        for done_mb in range(1, self.size_mb + 1):
            self.unsent_bytes = (self.size_mb - done_mb) * MB + 1
            await self.pause(done_mb)


@pytest.mark.parametrize("seed", range(20))
def test_live_clients_finish_within_limits_and_all_bytes_are_released(seed):
    async def scenario(budget):
        rng = random.Random(seed)
        live = []
        doomed = []
        for _ in range(80):
            size_mb = rng.choice([1, 2, 10, 20, 50])
            client = Client(
                budget,
                rng.randrange(1 + seed % 5),
                size_mb,
                pause_s=rng.choice([0, 0.001, 0.2]),
                work_s=rng.choice([0, 0.1, 0.1, 5]),
            )
            task = client.start(rng.choice([Client.upload, Client.upload_chunked, Client.download]))
            fate = rng.choice(["live", "live", "stalls", "leaves"])
            (live if fate == "live" else doomed).append(task)
            if fate == "stalls":
                client.stalls_at_mb = rng.randint(1, size_mb)
            elif fate == "leaves":
                asyncio.get_running_loop().call_later(rng.randrange(50) / 10, task.cancel)
            await asyncio.sleep(rng.choice([0, 0, 0.1]))
        await asyncio.gather(*live)
        for task in doomed:
            task.cancel()
        ends = await asyncio.gather(*doomed, return_exceptions=True)
        assert not [end for end in ends if isinstance(end, Exception)]
        await asyncio.sleep(0)
        assert (budget.reserved_bytes, budget.waiting_count) == (0, 0)
        assert budget.buffers.stalled_input_bytes == 0

    run(scenario)


@pytest.mark.parametrize(("size_mb", "took_s_max"), [(1, 0.11), (5, 0.5), (50, 0.7)])
def test_queue_of_uploads_does_not_starve_another_bucket(size_mb, took_s_max):
    async def scenario(budget):
        job = [Client(budget, "job", 10).start(Client.upload) for _ in range(48)]
        await asyncio.sleep(0.25)
        assert budget.buffers.input_bytes < BUFFER_BYTES_MAX / 2
        async with asyncio.timeout(took_s_max):
            await Client(budget, "other", size_mb).start(Client.upload)
        await asyncio.gather(*job)

    run(scenario)


@pytest.mark.parametrize(
    ("steps", "count", "stalls_at_mb", "took_s_max"),
    [
        (Client.upload, 100, 1, 2),
        (Client.upload, 4, 49, 4),
        (Client.upload_chunked, 4, 49, 4),
        (Client.download, 4, 1, 21),
    ],
)
def test_stalled_clients_do_not_block_their_bucket(steps, count, stalls_at_mb, took_s_max):
    async def scenario(budget):
        stalled = [
            Client(budget, "b", 50, stalls_at_mb=stalls_at_mb).start(steps) for _ in range(count)
        ]
        await asyncio.sleep(30)
        assert not any(task.done() for task in stalled), "nobody needs their memory yet"
        async with asyncio.timeout(took_s_max):
            await Client(budget, "b", 20).start(steps)

    run(scenario)


@pytest.mark.parametrize("steps", [Client.upload, Client.download])
def test_stalled_client_stays_connected_while_others_make_progress(steps):
    async def scenario(budget):
        stalled = Client(budget, "b", 10, stalls_at_mb=5).start(steps)
        job = [Client(budget, "job", 50, pause_s=0.2).start(steps) for _ in range(12)]
        await asyncio.gather(*job)
        assert not stalled.done()

    run(scenario)


def test_readers_that_hold_all_memory_may_pause_for_almost_five_seconds():
    async def scenario(budget):
        readers = [Client(budget, "b", 50, pause_s=4.8) for _ in range(5)]
        await asyncio.gather(*(reader.start(Client.download) for reader in readers))
        assert budget.buffers.disconnected_count == 0

    run(scenario)


@pytest.mark.parametrize("step_mb", [1, 2])
def test_reader_at_the_minimum_rate_may_show_its_progress_in_large_steps(step_mb):
    async def read_through_proxy(client):
        await client.reservation.wait_for_output("b", 50 * MB, 2000)
        client.sent_bytes = 50 * MB
        for unsent_mb in range(50 - step_mb, 40, -step_mb):
            client.unsent_bytes = unsent_mb * MB
            await asyncio.sleep(step_mb * MB / READ_BYTES_PER_S_MIN)

    async def scenario(budget):
        await asyncio.gather(*(Client(budget, "b", 50).start(read_through_proxy) for _ in range(5)))
        assert budget.buffers.disconnected_count == 0

    run(scenario)


def pause_uploads(budget, count, held_mb, final_mb, is_size_known):
    """Clients that have sent a part of their bodies. Disconnecting one fails the test."""
    clients = [Client(budget, number, final_mb) for number in range(count)]
    for client in clients:
        sizes = client.group, held_mb * MB, final_mb * MB
        assert client.reservation.try_input(*sizes, is_size_known=is_size_known)
    return clients


@pytest.mark.parametrize(
    ("count", "held_mb", "final_mb", "is_size_known"),
    [(4, 40, 45, True), (4, 40, 50, False), (16, 10, 50, False), (151, 1, 50, True)],
)
@pytest.mark.parametrize("size_mb", [1, 39])
def test_upload_of_unknown_size_disconnects_nobody_while_it_fits(
    count, held_mb, final_mb, is_size_known, size_mb
):
    async def scenario(budget):
        pause_uploads(budget, count, held_mb, final_mb, is_size_known)
        async with asyncio.timeout(4):
            await Client(budget, "b", size_mb).start(Client.upload_chunked)
        assert budget.buffers.disconnected_count == 0

    run(scenario)


def test_borrower_is_rejected_if_it_deadlocks_with_clients_that_resume():
    async def finish(client):
        await client.reservation.wait_for_input(client.group, 45 * MB, 45 * MB, 600)

    async def scenario(budget):
        paused = pause_uploads(budget, 4, 40, 45, is_size_known=True)
        borrower = Client(budget, "b", 50, pause_s=0.1)
        borrowing = borrower.start(Client.upload_chunked)
        await asyncio.sleep(6.9)
        assert 35 * MB < borrower.reservation.input_bytes <= 40 * MB
        async with asyncio.timeout(1):
            await asyncio.gather(*(client.start(finish) for client in paused))
        with pytest.raises(Overloaded) as rejection:
            await borrowing
        assert rejection.value.definite

    run(scenario)


def test_requests_that_wait_for_frozen_replica_let_others_pass():
    async def scenario(budget):
        await Client(budget, "b", 5).start(Client.upload)  # opens the whole window
        for _ in range(30):
            Client(budget, "b", 1, work_s=60).start(Client.upload)
        await asyncio.sleep(0.01)
        async with asyncio.timeout(0.7):
            await Client(budget, "b", 1).start(Client.upload)

    run(scenario)


def test_impatient_request_runs_unless_memory_forbids_it():
    async def scenario(budget):
        await budget.work.acquire("b", 50 * MB, 1, 2)
        began_s = now_s()
        await budget.work.acquire("b", 50 * MB, 1, 2)
        assert now_s() - began_s == pytest.approx(1)
        with pytest.raises(Overloaded):
            await budget.work.acquire("b", 50 * MB, 1, 2)
        assert (budget.reserved_bytes, budget.waiting_count) == (100 * MB, 0)

    run(scenario)


def test_response_larger_than_budget_is_sent_alone():
    async def scenario(budget):
        first = Reservation(budget.buffers)
        second = Reservation(budget.buffers)
        assert first.try_output(2 * BUFFER_BYTES_MAX)
        assert not second.try_output(1)
        first.release()
        assert second.try_output(1)

    run(scenario)


def test_responses_of_one_bucket_are_granted_in_order():
    async def scenario(budget):
        first, second, third = (Reservation(budget.buffers) for _ in range(3))
        assert first.try_output(120 * MB)
        large = asyncio.create_task(second.wait_for_output("b", 120 * MB, 1))
        small = asyncio.create_task(third.wait_for_output("b", 80 * MB, 2))
        await asyncio.sleep(0.9)
        assert not small.done()
        with pytest.raises(Overloaded):
            await large
        await small
        assert budget.reserved_bytes == BUFFER_BYTES_MAX

    run(scenario)

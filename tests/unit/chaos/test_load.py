"""The load generator: arrival times, concurrency limits, errors and shutdown."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from itertools import islice, pairwise
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import OVERFULL, Action, RequestOutcome
from chaos.checkers.support.arrivals import even_arrivals, poisson_arrivals
from chaos.errors import LabError, SettingError
from chaos.experiments.trial.load import LoadGenerator, RequestStream
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.workload import Workload

MODE = ConsistencyMode(r=2, w=2, sloppy=True)
WITHIN_S = 10.0

Do = Callable[[LabClient], Awaitable[None]]


async def nothing(client: LabClient) -> None:
    """Be done at once."""


class Steps(Workload):
    """Notes its steps; what they do is up to the test."""

    def __init__(self, do: Do = nothing, *, name: str = "steps") -> None:
        super().__init__(name, MODE, keys=1)
        self.do = do
        self.begun: list[tuple[str, float, float]] = []
        self.ended = 0
        self._changed = asyncio.Event()

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        self.begun.append((client.name, intended_s, rng.random()))
        self._changed.set()
        await self.do(client)
        self.ended += 1

    async def until_begun(self, count: int) -> None:
        async with asyncio.timeout(WITHIN_S):
            while len(self.begun) < count:
                self._changed.clear()
                await self._changed.wait()


@pytest.fixture
async def history() -> TrialRequests:
    return TrialRequests(asyncio.get_running_loop().time)


def client(history: TrialRequests, name: str = "c1", timeout_s: float = 0.05) -> LabClient:
    return LabClient(name, "A", {"n1": "http://127.0.0.1:1"}, history, timeout_s)


def load(
    history: TrialRequests,
    *streams: RequestStream,
    seed: int = 1,
    under_way_max: int = 90,
) -> LoadGenerator:
    return LoadGenerator(streams, history, Random(seed), under_way_max=under_way_max)


async def until_never_sent(running: LoadGenerator, count: int) -> None:
    async with asyncio.timeout(WITHIN_S):
        while running.never_sent < count:  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0)


def distances(intended_s: Iterator[float]) -> list[float]:
    return [round(later - earlier, 6) for earlier, later in pairwise(intended_s)]


@given(st.floats(0.01, 10_000), st.integers(0, 2**32), st.integers(1, 200))
def test_even_arrivals_match_rate(rate: float, seed: int, count: int) -> None:
    due_s = list(islice(even_arrivals(rate, Random(seed)), count))
    assert all(number <= at_s * rate + 1e-6 for number, at_s in enumerate(due_s))
    assert all(at_s * rate <= number + 1 + 1e-6 for number, at_s in enumerate(due_s))


@given(st.integers(0, 2**32))
def test_poisson_arrivals_are_ordered_and_match_mean_rate(seed: int) -> None:
    due_s = list(islice(poisson_arrivals(50.0, Random(seed)), 4000))
    assert due_s == sorted(due_s)
    assert 50 * 0.85 < 4000 / due_s[-1] < 50 * 1.15
    spread = [later - earlier for earlier, later in pairwise(due_s)]
    assert sum(distance < 0.02 for distance in spread) > sum(d >= 0.02 for d in spread)


async def test_arrivals_continue_while_requests_are_pending(history: TrialRequests) -> None:
    answered = asyncio.Event()

    async def wait(client: LabClient) -> None:
        await answered.wait()

    steps = Steps(wait)
    async with load(
        history, RequestStream(workload=steps, client=client(history), rate_hz=500)
    ).run_in_background():
        await steps.until_begun(10)
        answered.set()
    names = tuple(name for name, _, _ in steps.begun[:10])
    assert names == tuple(f"c1.{number}" for number in range(1, 11))


async def test_lane_name_is_reused_after_step_ends(history: TrialRequests) -> None:
    steps = Steps()
    async with load(
        history, RequestStream(workload=steps, client=client(history), rate_hz=500)
    ).run_in_background():
        await steps.until_begun(20)
    assert {name for name, _, _ in steps.begun} == {"c1.1"}


async def test_sequential_steps_do_not_overlap_and_keep_intended_times(
    history: TrialRequests,
) -> None:
    at_once = [0, 0]

    async def take_long(client: LabClient) -> None:
        at_once[0] += 1
        at_once[1] = max(at_once)
        await asyncio.sleep(0.01)
        at_once[0] -= 1

    steps = Steps(take_long)
    running = load(
        history,
        RequestStream(workload=steps, client=client(history), rate_hz=1000, sequential=True),
    )
    async with running.run_in_background():
        await steps.until_begun(8)
    assert at_once[1] == 1
    names, intended_s, _ = zip(*steps.begun, strict=True)
    assert set(names) == {"c1"}
    # A hundredth of a second each is how long they took, not when they were due.
    assert intended_s[-1] - intended_s[0] < 0.01 * (len(intended_s) - 1)
    assert running.sent == len(steps.begun)
    assert running.overdue > 0, "arrivals whose turn never came are counted"


async def test_request_over_concurrency_limit_is_recorded_as_unsent(
    history: TrialRequests,
) -> None:
    answered = asyncio.Event()

    async def wait(client: LabClient) -> None:
        await answered.wait()

    steps = Steps(wait)
    running = load(
        history,
        RequestStream(workload=steps, client=client(history), rate_hz=500),
        under_way_max=3,
    )
    async with running.run_in_background():
        await until_never_sent(running, 5)
        answered.set()
    operations = history.operations()
    assert {one.error for one in operations} == {OVERFULL}
    assert running.never_sent == len(operations)
    first = operations[0]
    assert (first.outcome, first.error, first.action) == (RequestOutcome.FAIL, OVERFULL, Action.GET)
    assert (first.workload, first.bucket, first.key) == ("steps", steps.bucket, "")
    # It is recorded when it was due; a step that began is later by as much as the lab was late.
    assert operations[1].intended_s - first.intended_s == pytest.approx(0.002, abs=1e-6)
    assert first.intended_s <= steps.begun[2][1] + 0.002 + 1e-6
    assert running.sent == len(steps.begun) >= 3


async def test_concurrency_limit_is_shared_across_client_streams(
    history: TrialRequests,
) -> None:
    async def wait(client: LabClient) -> None:
        await asyncio.Event().wait()

    one, other = Steps(wait, name="one"), Steps(wait, name="other")
    asking = client(history)
    running = load(
        history,
        RequestStream(workload=one, client=asking, rate_hz=400),
        RequestStream(workload=other, client=asking, rate_hz=400),
        under_way_max=4,
    )
    async with asyncio.timeout(WITHIN_S), running.run_in_background():
        await until_never_sent(running, 1)
    names = [name for name, _, _ in one.begun + other.begun]
    assert sorted(names) == ["c1.1", "c1.2", "c1.3", "c1.4"]


async def test_stop_waits_for_in_flight_steps(history: TrialRequests) -> None:
    answered = asyncio.Event()

    async def wait(client: LabClient) -> None:
        await answered.wait()

    steps = Steps(wait)
    asking = client(history, timeout_s=WITHIN_S)
    running = load(history, RequestStream(workload=steps, client=asking, rate_hz=100))
    task = asyncio.create_task(running.run())
    await steps.until_begun(3)
    running.stop()
    begun = len(steps.begun)
    answered.set()
    await asyncio.wait_for(task, WITHIN_S)
    assert steps.ended == len(steps.begun) == begun


async def test_hung_steps_are_cancelled_after_request_timeout(
    history: TrialRequests,
) -> None:
    async def hang(client: LabClient) -> None:
        await asyncio.Event().wait()

    steps, sequential = Steps(hang), Steps(hang, name="sequential")
    asking = client(history)
    async with asyncio.timeout(WITHIN_S):
        async with load(
            history,
            RequestStream(workload=steps, client=asking, rate_hz=100),
            RequestStream(workload=sequential, client=asking, rate_hz=100, sequential=True),
        ).run_in_background():
            await steps.until_begun(2)
            await sequential.until_begun(1)
    assert steps.ended == sequential.ended == 0


@pytest.mark.parametrize("sequential", [False, True])
async def test_exception_in_step_interrupts_with_block_and_propagates(
    history: TrialRequests, sequential: bool
) -> None:
    async def fail(client: LabClient) -> None:
        raise ZeroDivisionError

    stream = RequestStream(
        workload=Steps(fail), client=client(history), rate_hz=100, sequential=sequential
    )

    async def wait_for_it() -> None:
        async with asyncio.timeout(WITHIN_S), load(history, stream).run_in_background():
            await asyncio.Event().wait()

    with pytest.raises(ZeroDivisionError):
        await wait_for_it()


async def test_exception_in_with_block_stops_load_and_propagates(
    history: TrialRequests,
) -> None:
    steps = Steps()
    stream = RequestStream(workload=steps, client=client(history), rate_hz=100)

    async def fail() -> None:
        async with load(history, stream).run_in_background():
            await steps.until_begun(1)
            raise LabError("no mesh")

    with pytest.raises(LabError, match="no mesh"):
        await fail()


@pytest.mark.parametrize("at_random", [False, True])
async def test_load_is_deterministic_for_seed(at_random: bool) -> None:
    async def drawn(seed: int) -> list[tuple[float, float]]:
        history = TrialRequests(lambda: 0.0)
        steps = Steps()
        stream = RequestStream(
            workload=steps, client=client(history), rate_hz=1000, at_random=at_random
        )
        async with load(history, stream, seed=seed).run_in_background():
            await steps.until_begun(10)
        return [(round(at_s, 9), choice) for _, at_s, choice in steps.begun[:10]]

    assert await drawn(1) == await drawn(1) != await drawn(2)


@pytest.mark.parametrize("rate_hz", [0.0, -1.0, float("nan")])
async def test_invalid_rate_is_rejected(history: TrialRequests, rate_hz: float) -> None:
    with pytest.raises(SettingError):
        load(history, RequestStream(workload=Steps(), client=client(history), rate_hz=rate_hz))


async def test_duplicate_stream_is_rejected(history: TrialRequests) -> None:
    stream = RequestStream(workload=Steps(), client=client(history), rate_hz=1)
    with pytest.raises(SettingError, match="c1 has two streams"):
        load(history, stream, stream)


@pytest.mark.parametrize("sequential", [False, True])
async def test_arrivals_are_skipped_while_paused(history, sequential):
    pauses, left = [False, True, True, True], []

    async def note(_):
        left.append(len(pauses))

    def is_paused():
        return bool(pauses) and pauses.pop(0)

    steps = Steps(note)
    stream = RequestStream(
        workload=steps, client=client(history), rate_hz=1000, sequential=sequential
    )
    async with LoadGenerator([stream], history, Random(1), is_paused=is_paused).run_in_background():
        await steps.until_begun(2)
    assert left[1] == 0

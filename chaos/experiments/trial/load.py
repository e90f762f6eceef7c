"""Generates the load: clients run a workload's steps (one or a few requests) at scheduled times.

These times (arrivals) do not depend on the cluster's responses (`arrivals.py`). A request's latency
counts from when it was due, so it includes waiting for the store, but not the lab's own lateness. A
stream is one of two kinds:

*   concurrent: arrivals never wait. While a client is waiting for responses, it runs further steps
    as numbered copies of itself (lanes), so that each name in the history has one request in flight
    at a time.
*   sequential: each step waits for the previous one, as a client that reads before it writes must.
"""

import asyncio
import heapq
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import chain, takewhile
from random import Random
from typing import Final, Self

from chaos.checkers.recordings.recording import OVERFULL, Action, RequestOutcome
from chaos.checkers.support.arrivals import even_arrivals, poisson_arrivals
from chaos.clusters.proxies.toxiproxy.api import first_error_task_group
from chaos.errors import SettingError
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.workload import Workload

UNDER_WAY_MAX: Final = 90
"""The limit on one client's concurrent workload steps. It has at most 100 connections to a node."""

_OVERTIME_S: Final = 0.25  # how long requests take to return after their timeout

_SEED_BITS: Final = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestStream:
    """The request schedule of one client. At each scheduled time (an arrival), it takes a step.

    Attributes:
        workload: defines what a step does.
        client: the client that sends the requests.
        rate_hz: arrivals per second.
        sequential: each step waits until the previous step has finished.
        at_random: arrivals are a Poisson process, instead of evenly spaced.
        seed: seeds the stream's random choices; if empty, `LoadGenerator` draws a seed.
    """

    workload: Workload
    client: LabClient
    rate_hz: float
    sequential: bool = False
    at_random: bool = False
    seed: str = ""


class LoadGenerator:
    """Runs request streams concurrently. It can be run only once.

    Attributes:
        sent: the number of steps started.
        never_sent: the number of arrivals that were dropped because their client had too many steps
            in flight. Any such arrival makes the trial invalid
            (`arrivals.describe_load_deviation`).
        overdue: steps that were due at the end, but whose client was busy with an earlier one.
        late_s_max: the furthest that the lab itself fell behind schedule, including while the load
            was paused.
    """

    def __init__(
        self,
        streams: Sequence[RequestStream],
        history: TrialRequests,
        rng: Random,
        *,
        under_way_max: int = UNDER_WAY_MAX,
        is_paused: Callable[[], bool] = lambda: False,
    ) -> None:
        """Configure the load. `under_way_max` limits the concurrent steps of one client.

        Arrivals are skipped while `is_paused()` is true.

        Raises:
            SettingError: a rate is not positive, or a client has the same stream twice.
        """
        _check(streams)
        self.sent = 0
        self.never_sent = 0
        self.overdue = 0
        self.late_s_max = 0.0
        self._streams = [
            (stream, Random(stream.seed) if stream.seed else _own(rng)) for stream in streams
        ]
        self._history = history
        self._clock_s: Callable[[], float] = history.clock_s
        self._lanes = {stream.client.name: _Lanes(stream.client) for stream in streams}
        self._under_way_max = under_way_max
        self._is_paused = is_paused
        self._stopped = asyncio.Event()
        self._steps: set[asyncio.Task[None]] = set()

    def stop(self) -> None:
        """Start no more workload steps. `run` returns when those in progress have ended."""
        self._stopped.set()

    async def run(self) -> None:
        """Send the load until it is stopped, then wait for one request timeout.

        Steps that are still running then are cancelled, and their requests count as unknown.

        Raises:
            ExceptionGroup: a step raised an exception.
        """
        async with asyncio.TaskGroup() as group:
            streams = [
                group.create_task(
                    self._one_by_one(stream, self._plan(stream, rng), rng)
                    if stream.sequential
                    else self._all_at_once(stream, self._plan(stream, rng), rng, group)
                )
                for stream, rng in self._streams
            ]
            await self._stopped.wait()
            patience_s = max((stream.client.timeout_s for stream, _ in self._streams), default=0.0)
            if left := {*streams, *self._steps}:
                _, late = await asyncio.wait(left, timeout=patience_s + _OVERTIME_S)
                for task in late:
                    task.cancel()

    @asynccontextmanager
    async def run_in_background(self) -> AsyncIterator[Self]:
        """Run the load during the block. An exception in a step ends the block and is raised."""
        async with first_error_task_group() as group:
            group.create_task(self.run())
            yield self
            self.stop()

    def _plan(self, stream: RequestStream, rng: Random) -> Iterator[float]:
        begun_s = self._clock_s()
        arrivals = poisson_arrivals if stream.at_random else even_arrivals
        return (begun_s + at_s for at_s in arrivals(stream.rate_hz, rng))

    async def _one_by_one(self, stream: RequestStream, plan: Iterator[float], rng: Random) -> None:
        free_s = 0.0
        for due_s in plan:
            if not await self._is_due(due_s):
                missed = takewhile(lambda at_s: at_s <= self._clock_s(), chain([due_s], plan))
                self.overdue += len(list(missed))
                return
            late_s = self._late_s(max(due_s, free_s))
            if self._is_paused():
                continue
            self.sent += 1
            await stream.workload.run_step(stream.client, _own(rng), due_s + late_s)
            free_s = self._clock_s()

    async def _all_at_once(
        self, stream: RequestStream, plan: Iterator[float], rng: Random, group: asyncio.TaskGroup
    ) -> None:
        lanes = self._lanes[stream.client.name]
        for due_s in plan:
            if not await self._is_due(due_s):
                return
            intended_s = due_s + self._late_s(due_s)
            if self._is_paused():
                continue
            step_rng = _own(rng)
            if lanes.taken >= self._under_way_max:
                self._give_up(stream, due_s)
                continue
            self.sent += 1
            step = self._step(stream, lanes, lanes.take(), step_rng, intended_s)
            task = group.create_task(step)
            self._steps.add(task)
            task.add_done_callback(self._steps.discard)

    def _late_s(self, due_s: float) -> float:
        """The seconds since `due_s`, or 0 if it is in the future. Also updates `late_s_max`."""
        late_s = max(0.0, self._clock_s() - due_s)
        self.late_s_max = max(self.late_s_max, late_s)
        return late_s

    async def _step(
        self, stream: RequestStream, lanes: "_Lanes", lane: int, rng: Random, intended_s: float
    ) -> None:
        try:
            await stream.workload.run_step(lanes[lane], rng, intended_s)
        finally:
            lanes.give_back(lane)

    async def _is_due(self, due_s: float) -> bool:
        """Sleep until `due_s` and return True, or return False if the load is stopped first."""
        try:
            async with asyncio.timeout(due_s - self._clock_s()):
                await self._stopped.wait()
        except TimeoutError:
            return not self._stopped.is_set()  # the stop may coincide with the timeout
        return False

    def _give_up(self, stream: RequestStream, due_s: float) -> None:
        """Record an arrival that could not be sent, as a failed read without a key."""
        self.never_sent += 1
        asked = self._history.invoke(
            stream.client, Action.GET, stream.workload.target("", ""), due_s
        )
        self._history.end(asked, RequestOutcome.FAIL, error=OVERFULL)


class _Lanes:
    """Copies of a client (lanes), one for each concurrent step. Low numbers are reused first."""

    def __init__(self, client: LabClient) -> None:
        self._client = client
        self._lanes: list[LabClient] = []
        self._free: list[int] = []

    def __getitem__(self, number: int) -> LabClient:
        return self._lanes[number]

    @property
    def taken(self) -> int:
        return len(self._lanes) - len(self._free)

    def take(self) -> int:
        if self._free:
            return heapq.heappop(self._free)
        self._lanes.append(self._client.copy_for_lane(len(self._lanes) + 1))
        return len(self._lanes) - 1

    def give_back(self, number: int) -> None:
        heapq.heappush(self._free, number)


def _own(rng: Random) -> Random:
    """Derive a separate random generator, so that one stream's or step's draws affect no other."""
    return Random(rng.getrandbits(_SEED_BITS))


def _check(streams: Sequence[RequestStream]) -> None:
    seen = set[tuple[str, str]]()
    for stream in streams:
        if not stream.rate_hz > 0:
            raise SettingError(
                f"{stream.workload.name}: the request rate must be positive, got {stream.rate_hz}"
            )
        who = (stream.client.name, stream.workload.bucket)
        if who in seen:
            raise SettingError(
                f"{who[0]} has two streams of {who[1]}; use one stream at twice the rate"
            )
        seen.add(who)

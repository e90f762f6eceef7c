"""Injects and ends one run's faults, both those in its case and those that the test requests.

The injector runs in the same process as the simulated nodes. A test behind real ports calls it from
another process.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol

from chaos.clusters.simulated import SimulatedCluster
from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.kinds import FaultScope, kinds_in
from chaos.simulation.application import CLIENT
from chaos.simulation.connection import Endpoint
from chaos.simulation.requests import ApplicationRequests, SeenRequest
from chaos.simulation.world import World, until
from chaos.testing.runs.cases import CallerFault, FaultCase, FaultInterval, PlacedFault, RunResult

Wait = Coroutine[Any, Any, None]

_LAST_REQUEST_S_MAX: Final = 10.0
"""How long recovery waits for the nodes to carry out the request of a killed caller."""


class CallerControl(Protocol):
    """Locates, pauses or kills the application code (caller) that is sending a request now."""

    def find_sending_line(self) -> str:
        """The application's source line that sends the request; "" if that is not known."""

    def identify(self) -> int:
        """The caller's position among the arguments of `under_faults`, from 1; 0 if not known."""

    def pause(self, lasts_s: float) -> Callable[[], Awaitable[None]]:
        """Pause the request's caller. Returns the function that resumes it after `lasts_s`."""

    def kill(self) -> bool:
        """Kill the request's caller, so that no `finally` runs. False if it cannot be killed."""


class FaultInjector:
    """Begins and ends the faults of one run of a test.

    A method that returns a `Wait` changes the set of active faults immediately. Awaiting the result
    applies that change to the nodes.
    """

    def __init__(self, world: World, case: FaultCase, callers: CallerControl) -> None:
        self.log = ApplicationRequests(world)
        self._world = world
        self._case = case
        self._callers = callers
        self._cluster = SimulatedCluster(world, [CLIENT])
        self._now_s = world.loop.time
        self._began_s = self._now_s()
        self._pending = list(case.faults)
        self._is_working = False
        self._work: list[SeenRequest] = []
        self._work_intervals_s: list[tuple[float, float]] = []
        self._intervals: dict[object, FaultInterval] = {}
        self._recoveries: list[tuple[float, int]] = []
        # How to end each active fault of the case, and the request that ends it, if any does.
        self._endings: dict[PlacedFault, tuple[Callable[[], None], SeenRequest | None]] = {}
        self._orphaned: list[SeenRequest] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self.log.on_sent = self._on_sent
        self.log.on_ended = self._on_ended

    def record_run(self) -> RunResult:
        """A `RunResult` with the requests and faults so far.

        The requests are copied, since closing their connections later would change them.
        """
        return RunResult(
            case=self._case,
            began_s=self._began_s,
            ended_s=self._now_s(),
            requests=sorted(map(replace, self.log.requests), key=lambda request: request.sent_s),
            work=list(map(replace, self._work)),
            work_intervals_s=list(self._work_intervals_s),
            spans=list(map(replace, self._intervals.values())),
            recoveries=list(self._recoveries),
        )

    # -- faults requested by the test ------------------------------------------------------------

    def begin_fault(self, fault: Fault, key: int) -> Wait:
        """Begin a fault, and wait until the nodes have noticed it. Raises `SettingError`."""
        self._begin_in_cluster(fault, key)
        return self._apply(self._cluster.wait_until_faults_noticed)

    def end_fault(self, key: int) -> Wait:
        """End a fault, and wait until the hints for reachable nodes are delivered."""
        self._cluster.faults.end_by_key(key)
        return self._apply(self._cluster.wait_for_handoff)

    def heal(self, source: str, target: str) -> Wait:
        """End faults as `SimulationFixture.heal` describes, and wait for hinted handoff."""
        self._cluster.faults.end_between(source, target, self._cluster.nodes, [CLIENT])
        return self._apply(self._cluster.wait_for_handoff)

    def start(self, nodes: Sequence[str] | None) -> Wait:
        """Restart or resume these nodes (all if None), and wait for hinted handoff."""
        self._cluster.faults.end_kinds(kinds_in(FaultScope.PROCESS), nodes)
        return self._apply(self._cluster.wait_for_handoff)

    async def recover(self) -> None:
        """End all faults, and wait for hinted handoff and for the replicas to converge."""
        self._cluster.faults.end_kinds()
        self._close_intervals()
        await self._cluster.recover()
        delivered = self._cluster.count_delivered_hints()
        earlier = sum(hints for _, hints in self._recoveries)
        self._recoveries.append((self._now_s(), delivered - earlier))

    # -- the code under test ---------------------------------------------------------------------

    async def begin_under_faults(self) -> None:
        """Begin `under_faults`, whose requests are counted and trigger the case's faults."""
        if self._is_working:
            raise SettingError(
                "under_faults is already running; pass all concurrent code to a single call"
            )
        self._is_working = True
        early = self._take_due_faults()
        for placed in early:
            assert isinstance(placed.fault, Fault)
            self._begin_in_cluster(placed.fault, placed).placed = placed
        if early:
            await self._apply(self._cluster.wait_until_faults_noticed)
        self._work_intervals_s.append((self._now_s(), math.inf))
        for placed in early:
            self._end_later(placed, partial(self._end_in_cluster, placed), None)

    def abandon_under_faults(self) -> None:
        """End `under_faults` after an error.

        All faults end too, since the test may catch the error and continue.
        """
        self._stop_work()
        self._cluster.faults.end_kinds()
        self._spawn(self._apply())

    async def end_under_faults(self) -> None:
        """End `under_faults` and all faults, and wait until the replicas have converged."""
        self._stop_work()
        with suppress(TimeoutError):
            await until(
                lambda: all(request.ended_s for request in self._orphaned),
                within_s=_LAST_REQUEST_S_MAX,
            )
        await self.recover()

    def _stop_work(self) -> None:
        if self._is_counting:
            self._work_intervals_s[-1] = (self._work_intervals_s[-1][0], self._now_s())
        self._is_working = False
        for placed in list(self._endings):
            self._end(placed)

    @property
    def _is_counting(self) -> bool:
        return any(until_s == math.inf for _, until_s in self._work_intervals_s[-1:])

    def _take_due_faults(self) -> list[PlacedFault]:
        due = [fault for fault in self._pending if fault.at_request <= len(self._work)]
        self._pending = [fault for fault in self._pending if fault not in due]
        return list(dict.fromkeys(due))

    def _on_sent(self, request: SeenRequest, connection: Endpoint) -> None:
        if not self._is_counting:
            return
        self._work.append(request)
        request.caller = self._callers.identify()
        due = self._take_due_faults()
        line = self._callers.find_sending_line() if due else ""
        for placed in due:
            if isinstance(placed.fault, Fault):
                self._begin_in_cluster(placed.fault, placed)
                self._end_later(placed, partial(self._end_in_cluster, placed), request)
            elif self._strike_caller(placed, request, connection):
                self._intervals[placed] = FaultInterval(placed.fault, self._now_s())
            else:
                continue
            interval = self._intervals[placed]
            interval.placed = placed
            interval.connection = request.connection
            interval.line = line
        if due:
            self._spawn(self._apply())

    def _strike_caller(
        self, placed: PlacedFault, request: SeenRequest, connection: Endpoint
    ) -> bool:
        if placed.fault is CallerFault.KILL:
            self._orphaned.append(request)
            return self._callers.kill()
        if placed.fault is CallerFault.LOSE_REQUEST:
            connection.reset()
            return True
        connection.outgoing.is_held = True
        resume = self._callers.pause(placed.lasts_s)

        async def release() -> None:
            await resume()
            connection.outgoing.release()
            self._intervals[placed].until_s = self._now_s()

        self._end_later(placed, lambda: self._spawn(release()), request)
        return True

    def _on_ended(self, request: SeenRequest) -> None:
        for placed, (_, ending_request) in list(self._endings.items()):
            if ending_request is request:
                self._end(placed)

    def _end_later(
        self, placed: PlacedFault, end: Callable[[], None], request: SeenRequest | None
    ) -> None:
        self._endings[placed] = (end, None if placed.lasts_s else request)
        # Even a fault that ends with its request gets a timer. Otherwise a request that waits for
        # the fault to end would wait forever.
        lasts_s = placed.lasts_s or _LAST_REQUEST_S_MAX
        self._world.loop.call_later(lasts_s, self._end, placed, context=Context())

    def _end(self, placed: PlacedFault) -> None:
        if ending := self._endings.pop(placed, None):
            ending[0]()

    # -- the cluster -----------------------------------------------------------------------------

    def _begin_in_cluster(self, fault: Fault, key: object) -> FaultInterval:
        interval = FaultInterval(fault.occurrence.resolve_nodes(self._cluster.nodes), self._now_s())
        self._cluster.add_fault(fault, key)
        self._intervals[key] = interval
        if fault.every_s:
            self._spawn(self._repeat(fault, key))
        return interval

    async def _repeat(self, fault: Fault, key: object) -> None:
        """Repeat a fault, and record an interval for each occurrence."""
        first = self._intervals[key]
        async for has_begun in self._cluster.repeat_fault(fault, key):
            if has_begun:
                self._intervals[key] = FaultInterval(first.fault, self._now_s())
            else:
                self._intervals[object()] = self._intervals.pop(key)
            self._close_intervals()

    def _end_in_cluster(self, key: object) -> None:
        self._cluster.faults.end_by_key(key)
        self._close_intervals()
        if self._is_working:
            self._spawn(self._apply())

    async def _apply(self, wait: Callable[[], Awaitable[None]] | None = None) -> None:
        self._close_intervals()
        await self._cluster.apply_faults()
        if wait:
            await wait()

    def _close_intervals(self) -> None:
        for key, interval in self._intervals.items():
            if isinstance(interval.fault, Fault) and key not in self._cluster.faults:
                interval.until_s = min(interval.until_s, self._now_s())

    def _spawn(self, work: Wait) -> None:
        """Start a task that belongs to no caller, so that pausing or killing one cannot stop it."""
        task = self._world.loop.create_task(work, context=Context())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard, context=Context())

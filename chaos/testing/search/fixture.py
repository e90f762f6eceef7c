"""The value of the fixture `dynamo_simulation`: methods that inject faults, and `under_faults`."""

import asyncio
import inspect
import math
from collections.abc import Awaitable, Coroutine, Generator, Sequence
from contextlib import AbstractContextManager
from typing import Any, NoReturn

from chaos.errors import SettingError
from chaos.faults.fault import Fault, parse_groups
from chaos.faults.kinds import FaultScope, kinds_in
from chaos.faults.methods import FaultMethods
from chaos.faults.schedule import ScheduledFault
from chaos.simulation import front_ends
from chaos.simulation.application import CLIENT, Application
from chaos.simulation.requests import RequestLog, SeenRequest
from chaos.simulation.world import World
from chaos.testing.search.cases import FaultInterval
from chaos.testing.search.timeline import FaultTimeline
from dynamo.client.client import Client
from dynamo.credentials import NO_LOGIN


class SimulatedFault:
    """An active fault. `await` waits until the nodes have noticed it; `async with` also ends it."""

    def __init__(self, timeline: FaultTimeline, fault: Fault) -> None:
        self._timeline = timeline
        self._interval = timeline.begin(fault)
        self._noticed = asyncio.create_task(timeline.wait_until_noticed())

    def __await__(self) -> Generator[Any, None, None]:
        return asyncio.shield(self._noticed).__await__()

    async def __aenter__(self) -> None:
        await self

    async def __aexit__(self, *_: object) -> None:
        self._timeline.cluster.faults.undo(id(self._interval))
        await self._timeline.wait_for_handoff()

    def __enter__(self) -> NoReturn:
        raise SettingError(
            f"write `async with dynamo_simulation.{self._interval.fault.python_call}:`"
        )

    def __exit__(self, *_: object) -> None:
        """Never called, but `with` needs it to exist before `__enter__` can raise its error."""


class FaultInjector:
    """Begins and ends the scheduled faults of a run, as the test sends its requests.

    Attributes:
        work: the requests that were sent inside `under_faults`.
        work_intervals_s: for each call of `under_faults`, when its coroutines began and ended.
    """

    def __init__(
        self, timeline: FaultTimeline, log: RequestLog, faults: Sequence[ScheduledFault]
    ) -> None:
        self.work: list[SeenRequest] = []
        self.work_intervals_s: list[tuple[float, float]] = []
        self._timeline, self._log = timeline, log
        self._pending_faults = list(faults)
        self._timers: list[asyncio.TimerHandle] = []
        self._changes: set[asyncio.Task[None]] = set()
        self._is_running = False

    async def run(self, work: Sequence[Awaitable[Any]]) -> list[Any]:
        """Await the coroutines while injecting the faults, then wait for the cluster to recover."""
        __tracebackhide__ = True
        if self._is_running:
            raise SettingError("under_faults runs already; give all the work to one call of it")
        self._is_running = True
        try:
            if early := self._begin_due_faults():
                await self._timeline.wait_until_noticed()
            results = await self._await_work(work, early)
            await self._timeline.recover()
            return results
        finally:
            self._is_running = False

    async def _await_work(
        self, work: Sequence[Awaitable[Any]], early: Sequence[tuple[ScheduledFault, FaultInterval]]
    ) -> list[Any]:
        __tracebackhide__ = True
        began_s = self._log.now_s()
        self.work_intervals_s.append((began_s, math.inf))
        self._end_later(early)
        self._log.on_sent = self._on_sent
        # A single coroutine runs in the test's own task, so that a traceback shows where it hangs.
        tasks = [asyncio.ensure_future(one) for one in work] if len(work) > 1 else []
        try:
            return await asyncio.gather(*tasks) if tasks else [await work[0]]
        except BaseException:
            # End all faults, because the test may catch this error and continue.
            self._timeline.cluster.faults.end()
            self._apply_soon()
            raise
        finally:
            self._log.on_sent = lambda request: None
            self.work_intervals_s[-1] = (began_s, self._log.now_s())
            for task in tasks:
                task.cancel()
            while self._timers:
                self._timers.pop().cancel()

    def _on_sent(self, request: SeenRequest) -> None:
        self.work.append(request)
        if begun := self._begin_due_faults():
            self._end_later(begun)
            self._apply_soon()

    def _begin_due_faults(self) -> list[tuple[ScheduledFault, FaultInterval]]:
        due = [fault for fault in self._pending_faults if fault.at_request <= len(self.work)]
        self._pending_faults = [fault for fault in self._pending_faults if fault not in due]
        return [(each, self._timeline.begin(each.fault)) for each in due]

    def _end_later(self, begun: Sequence[tuple[ScheduledFault, FaultInterval]]) -> None:
        call_later = asyncio.get_running_loop().call_later
        self._timers += [
            call_later(fault.lasts_s, self._end, interval) for fault, interval in begun
        ]

    def _end(self, interval: FaultInterval) -> None:
        self._timeline.cluster.faults.undo(id(interval))
        self._apply_soon()

    def _apply_soon(self) -> None:
        task = asyncio.create_task(self._timeline.apply())
        self._changes.add(task)
        task.add_done_callback(self._changes.discard)


class SimulationFixture(FaultMethods[SimulatedFault]):
    """The nodes n1, n2, ... on virtual time. A group of nodes is one string, such as "n1,n2".

    Several faults can be active at once. Await a fault method, or use it in `async with`, which
    ends the fault when the block exits.
    """

    def __init__(
        self, world: World, app: Application, timeline: FaultTimeline, injector: FaultInjector
    ) -> None:
        self.nodes: list[str] = list(world.names)
        self._app, self._timeline, self._injector = app, timeline, injector
        self._calls: list[Coroutine[Any, Any, Any]] = []

    def __repr__(self) -> str:
        return f"<{len(self.nodes)} simulated nodes>"

    def url(self, node: str) -> str:
        """The HTTP address of a node."""
        return front_ends.url(self._one(node))

    def redis_url(self, node: str) -> str:
        """The address of a node for Redis clients."""
        return front_ends.redis_url(self._one(node))

    def client(self, *nodes: str) -> Client:
        """An asyncio client that knows only these nodes; by default all."""
        return Client([self.url(node) for node in self._named(*nodes)], **NO_LOGIN)

    def sync_client(self, *_nodes: str) -> NoReturn:
        """Always raises `SettingError`, since a blocking client needs real nodes."""
        raise SettingError("a blocking client cannot run on virtual time; use dynamo_cluster")

    def beside(self, node: str) -> AbstractContextManager[None]:
        """Put the block's new connections on this node's side of any split or cut.

        They reach only the nodes that this node reaches. The same holds for the tasks and servers
        that start in the block.
        """
        return self._app.beside(self._one(node))

    def under_faults(self, *work: Awaitable[Any]) -> Coroutine[Any, Any, Any]:
        """Run coroutines concurrently under the faults of this run.

        Returns:
            The result of the coroutine, or a list for several; once all faults have ended, the
            hints are delivered and all replicas are equal.
        """
        self._calls.append(self._under_faults(work))
        return self._calls[-1]

    def require_awaited(self) -> None:
        """Raises `SettingError` if a call of `under_faults` was never awaited."""
        __tracebackhide__ = True
        for call in self._calls:
            if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
                call.close()
                raise SettingError("the work never ran; write `await` before under_faults")

    async def _under_faults(self, work: Sequence[Awaitable[Any]]) -> Any:  # noqa: ANN401
        __tracebackhide__ = True
        try:
            if not work or not all(map(inspect.isawaitable, work)):
                raise SettingError("under_faults takes coroutines, as in `under_faults(shop())`")
            results = await self._injector.run(work)
        except SettingError:
            for unused in work:
                if isinstance(unused, Coroutine):
                    unused.close()
            raise
        return results if len(work) > 1 else results[0]

    def fault(self, words: Fault | str) -> SimulatedFault:
        """Begin the fault that a string describes, such as "split n1,n2 n3,n4,n5"."""
        return SimulatedFault(self._timeline, Fault.parse(str(words)))

    def heal(self, source: str = "", target: str = "") -> Awaitable[None]:
        """End the faults between `source` and `target`, all faults of `source`, or by default all.

        Killed and paused nodes stay so until `start`.
        """
        self._timeline.cluster.faults.end_between(source, target, self.nodes, [CLIENT])
        return asyncio.create_task(self._timeline.wait_for_handoff())

    def start(self, nodes: str = "") -> Awaitable[None]:
        """Restart or resume these nodes, or all."""
        self._timeline.cluster.faults.end(
            kinds_in(FaultScope.PROCESS), self._named(nodes) if nodes else None
        )
        return asyncio.create_task(self._timeline.wait_for_handoff())

    def recover(self) -> Awaitable[None]:
        """End all faults, start all nodes, and wait until all replicas are equal."""
        return asyncio.create_task(self._timeline.recover())

    def _named(self, *groups: str) -> list[str]:
        return [node for group in parse_groups(groups, self.nodes) for node in group] or self.nodes

    def _one(self, node: str) -> str:
        first, *more = self._named(node)
        if more:
            raise SettingError(f"name one node here, not {node}")
        return first

"""Runs an asyncio test on the nodes' virtual time, so that seed and faults determine the run."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NoReturn

from chaos.simulation import front_ends
from chaos.simulation.application import Application, application
from chaos.simulation.io_guard import RealIoError
from chaos.simulation.loop import SimulationStuck, VirtualLoop
from chaos.simulation.process import Process, process_of_context, process_of_task
from chaos.simulation.world import World
from chaos.testing.runs.cases import CallerFault, FaultCase, RunResult
from chaos.testing.runs.failures import (
    Hang,
    find_application_line,
    is_application_file,
    walk_coroutine,
    walk_stack,
)
from chaos.testing.runs.fixture import Order, SimulationFixture
from chaos.testing.runs.injector import FaultInjector
from chaos.testing.runs.ports import ClientPorts
from chaos.testing.runs.stage import (
    AsyncTest,
    NeedsRealPorts,
    RunEnvironment,
    TaskErrorCollector,
    cancel_tasks,
    gather_callers,
)
from chaos.testing.runs.started_cluster import StartedCluster

NO_TRACE: Final = "0"
"""The digest of a run that has left no trace."""

_DIGEST_CHARS: Final = 8
_TIMEOUT_MARGIN_S: Final = 120.0
"""Virtual time beyond the test's timeout, for a test that is slow to react to its cancellation."""

_UNSIMULATED_CALLS: Final = {
    "threading.Thread.start": "a thread",
    "socket.getaddrinfo": "a blocking socket",
    "socket.connect": "a blocking socket",
    "subprocess.Popen": "another process",
}


class VirtualCallers:
    """The coroutines of `under_faults`, each as a simulated process.

    See `injector.CallerControl`.
    """

    def __init__(self, loop: VirtualLoop, *, are_mortal: bool) -> None:
        self.dead: list[Process] = []
        self._loop = loop
        self._are_mortal = are_mortal
        self._work: dict[Process, Awaitable[Any]] = {}
        self._numbers: dict[Process | None, int] = {}
        self._deaths: dict[Process, asyncio.Future[None]] = {}

    async def run(self, work: Sequence[Awaitable[Any]]) -> list[Any]:
        """Await the coroutines concurrently."""
        __tracebackhide__ = True
        callers = [Process(self._loop, "caller") for _ in work]
        self._loop.application_processes.update(callers)
        self._work |= zip(callers, work, strict=True)
        self._numbers = {caller: number for number, caller in enumerate(callers, 1)}
        if len(work) == 1 and not self._are_mortal:
            with callers[0].adopt_current_task():  # so that a traceback shows where it hangs
                return [await work[0]]
        self._deaths |= {caller: self._loop.create_future() for caller in callers}
        return await gather_callers(
            [(caller.spawn(_await(self._work[caller])), self._deaths[caller]) for caller in callers]
        )

    def find_sending_line(self) -> str:
        # A library may send from its own task while the caller waits for that task.
        caller = process_of_context(None)
        waiting = walk_coroutine(self._work.get(caller)) if caller else []
        return find_application_line([*walk_stack(sys._getframe()), *waiting])

    def identify(self) -> int:
        return self._numbers.get(process_of_context(None), 0)

    def pause(self, lasts_s: float) -> Callable[[], Awaitable[None]]:
        caller = process_of_context(None)
        paused_s = self._loop.time()
        is_pausing = caller is not None and caller in self._work and not caller.is_paused
        if caller and is_pausing:
            caller.pause()

        async def resume() -> None:
            # Postpone the timers: the pause logically precedes the request, so it must not count
            # towards any timeout.
            if caller and is_pausing and caller.alive:
                caller.postpone_timers(self._loop.time() - paused_s)
                caller.resume()

        return resume

    def kill(self) -> bool:
        caller = process_of_context(None)
        if caller is None or not caller.alive or caller not in self._deaths:
            return False
        caller.kill()
        self.dead.append(caller)
        self._deaths[caller].set_result(None)
        return True


async def _await(work: Awaitable[Any]) -> Any:  # noqa: ANN401
    __tracebackhide__ = True
    return await work


class _Shielded:
    """A task that keeps running if the code that awaits it is cancelled."""

    def __init__(self, task: asyncio.Future[None]) -> None:
        self._task = task

    def __await__(self) -> Generator[Any, None, None]:
        return asyncio.shield(self._task).__await__()


class VirtualTimeFixture(SimulationFixture):
    """The fixture of a test that runs in the nodes' event loop."""

    def __init__(
        self,
        world: World,
        ports: ClientPorts | None,
        app: Application,
        injector: FaultInjector,
        callers: VirtualCallers,
    ) -> None:
        super().__init__(world.names)
        self._loop = world.loop
        self._addresses = ports or front_ends
        self._app = app
        self._injector = injector
        self._callers = callers

    def url(self, node: str) -> str:
        return self._addresses.url(self._parse_node(node))

    def redis_url(self, node: str) -> str:
        return self._addresses.redis_url(self._parse_node(node))

    def beside(self, node: str) -> AbstractContextManager[None]:
        return self._app.beside(self._parse_node(node))

    def send_order(self, order: Order, *arguments: object) -> Awaitable[None]:
        return _Shielded(
            self._loop.create_task(order(self._injector, *arguments) or asyncio.sleep(0))
        )

    def require_blocking(self, what: str) -> NoReturn:
        raise self._loop.seal.record_violation(what)

    def _call_functions(self, work: Sequence[Callable[[], Any]]) -> NoReturn:
        self.require_blocking("a thread")

    async def _await_coroutines(self, work: Sequence[Awaitable[Any]]) -> list[Any]:
        __tracebackhide__ = True
        return await self._callers.run(work)


class VirtualTimeEnvironment(RunEnvironment):
    """The environment of one run on virtual time. Its cluster cannot be used again afterwards.

    Attributes:
        run: the record of the run, without the test's outcome.
    """

    def __init__(self, cluster: StartedCluster, case: FaultCase, timeout_s: float) -> None:
        self.run = RunResult(case=case, digest=NO_TRACE)
        self._cluster = cluster
        self._world = cluster.world
        self._timeout_s = timeout_s
        are_mortal = any(placed.fault is CallerFault.KILL for placed in case.faults)
        self._callers = VirtualCallers(self._world.loop, are_mortal=are_mortal)
        self._injector = FaultInjector(self._world, case, self._callers)
        self._escapes: list[RealIoError] | None = None

    def run_async(self, test: AsyncTest) -> None:
        __tracebackhide__ = True
        loop = self._world.loop
        interruptions = list[BaseException]()

        def on_loop_exception(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
            error = context.get("exception")
            if error is None or isinstance(error, Exception | asyncio.CancelledError):
                loop.default_exception_handler(context)  # only logs, as in any other test
            else:
                interruptions.append(error)  # e.g. pytest-timeout, which raises in any running code
                loop.limit_s = 0

        loop.set_exception_handler(on_loop_exception)
        error: BaseException | None
        try:
            limit_s = self._timeout_s + _TIMEOUT_MARGIN_S
            error = self._cluster.run(self._run_test(test), limit_s=limit_s)
        except (RealIoError, SimulationStuck):
            error = Hang(
                "the test did not finish and could not be cancelled; check for a loop that never"
                " waits, or code that suppresses CancelledError"
            )
            self._record_run()
        if escapes := loop.seal.escapes if self._escapes is None else self._escapes:
            raise NeedsRealPorts(_explain_escape(escapes[0]))
        if error := next(iter(interruptions), error):
            raise error

    async def _run_test(self, test: AsyncTest) -> BaseException | None:
        __tracebackhide__ = True
        world = self._world
        ports = self._cluster.ports
        error = None
        watcher = TaskErrorCollector(
            lambda task: getattr(process_of_task(task), "name", "") not in world.machines
        )
        with application(world) as app, watcher.watch(world.loop):
            app.watch = self._injector.log.watch
            app.node_ports = ports.targets if ports else {}
            fixture = VirtualTimeFixture(world, ports, app, self._injector, self._callers)
            limit = asyncio.timeout(self._timeout_s)
            try:
                async with limit:
                    await test(fixture)
                watcher.raise_unretrieved_error()
                fixture.require_awaited()
            except (KeyboardInterrupt, SystemExit, GeneratorExit):
                raise
            except BaseException as raised:  # pytest's own failures do not derive from `Exception`
                error = raised
                if limit.expired():
                    waited = f"{self._timeout_s:.0f} s of virtual time"
                    error = Hang(f"the test was still waiting here after {waited}")
                    error.__traceback__ = (raised.__context__ or raised).__traceback__
            self._record_run()
            self._escapes = list(world.loop.seal.escapes)
            dead = self._callers.dead
            await cancel_tasks(
                [task for task in watcher.tasks if process_of_task(task) not in dead]
            )
        return error

    def _record_run(self) -> None:
        digest = self._world.trace.digest()[:_DIGEST_CHARS]
        self.run = replace(self._injector.record_run(), digest=digest)


def _explain_escape(escape: RealIoError) -> str:
    own = [frame for frame in escape.stack if is_application_file(frame.filename)]
    who = f"{Path(own[-1].filename).name}:{own[-1].lineno}" if own else "it"
    return f"{who} uses {_UNSIMULATED_CALLS.get(escape.what, escape.what)}"

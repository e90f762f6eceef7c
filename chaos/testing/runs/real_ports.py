"""The application's side of a run behind real ports. The application is not patched."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from multiprocessing.connection import Connection
from types import MappingProxyType
from typing import Any

from chaos.errors import ClusterError
from chaos.testing.runs.failures import Hang
from chaos.testing.runs.fixture import Order, SimulationFixture
from chaos.testing.runs.gateway import FIND_LINE, HAS_SEVERAL_CALLERS, KILL_CALLERS, RealPortServer
from chaos.testing.runs.ports import ClientPorts
from chaos.testing.runs.real_callers import KillableLoop, RealCallers
from chaos.testing.runs.stage import AsyncTest, RunEnvironment, TaskErrorCollector, cancel_tasks


class _Done:
    """An already completed awaitable, so that an async test can await a blocking call."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


class RealPortsFixture(SimulationFixture):
    """The fixture of a test on real time.

    Its methods block until the `RealPortServer` has run them.
    """

    # Hedging on real time would make the number of requests depend on the machine's load.
    _client_options = MappingProxyType({**SimulationFixture._client_options, "hedge_s": None})

    def __init__(self, ports: ClientPorts, orders: Connection, callers: RealCallers) -> None:
        super().__init__(list(ports.http))
        self._ports = ContextVar("ports", default=ports)
        self._ports_beside: dict[str, ClientPorts] = {}
        self._orders = orders
        self._callers = callers
        self._lock = threading.Lock()
        self._is_broken = False

    def url(self, node: str) -> str:
        return self._ports.get().url(self._parse_node(node))

    def redis_url(self, node: str) -> str:
        return self._ports.get().redis_url(self._parse_node(node))

    @contextmanager
    def beside(self, node: str) -> Iterator[None]:
        if (node := self._parse_node(node)) not in self._ports_beside:
            self._ports_beside[node] = self._call_gateway(
                RealPortServer.open_ports_beside_node, node
            )
        token = self._ports.set(self._ports_beside[node])
        try:
            yield
        finally:
            self._ports.reset(token)

    def send_order(self, order: Order, *arguments: object) -> Awaitable[None]:
        __tracebackhide__ = True
        self._call_gateway(order, *arguments)
        return _Done()

    def require_blocking(self, what: str) -> None:
        """Blocking is allowed here."""

    def wait_for_turn(self) -> None:
        """Wait until all other threads are blocked, and their bytes have gone to the nodes."""
        self._call_gateway(RealPortServer.sync_with_idle_threads)

    def _call_functions(self, work: Sequence[Callable[[], Any]]) -> list[Any]:
        __tracebackhide__ = True
        return self._callers.call_functions(work, self.wait_for_turn)

    async def _await_coroutines(self, work: Sequence[Awaitable[Any]]) -> list[Any]:
        __tracebackhide__ = True
        return await self._callers.await_coroutines(work)

    def _call_gateway(self, order: Callable[..., Any], *arguments: object) -> Any:  # noqa: ANN401
        __tracebackhide__ = True
        with self._lock:
            if self._is_broken:  # an interrupted call's reply would be mistaken for this one's
                return None
            self._is_broken = True
            try:
                self._orders.send((order, arguments))
                result, error = self._orders.recv()
            except (EOFError, OSError):
                raise ClusterError(
                    "the process that runs the simulated nodes exited unexpectedly"
                ) from None
            self._is_broken = False
        if error is not None:
            raise error
        return result


class RealPortsEnvironment(RunEnvironment):
    """The environment of one run behind real ports. `RealPortServer` records what happens."""

    fixture: RealPortsFixture

    def __init__(
        self, ports: ClientPorts, orders: Connection, questions: Connection, *, is_mortal: bool
    ) -> None:
        self._callers = RealCallers(are_mortal=is_mortal)
        self._watcher = TaskErrorCollector()
        self.fixture = RealPortsFixture(ports, orders, self._callers)
        threading.Thread(target=self._answer, args=(questions,), daemon=True).start()

    def _answer(self, questions: Connection) -> None:
        answers = {
            FIND_LINE: self._callers.find_sending_line,
            KILL_CALLERS: self._callers.kill,
            HAS_SEVERAL_CALLERS: self._callers.are_several_running,
        }
        with questions, suppress(EOFError, OSError):
            while True:
                questions.send(answers[questions.recv()]())

    def run_blocking(self, test: Callable[[], object]) -> None:
        __tracebackhide__ = True
        with self._watcher.watch_threads():
            test()
        self._watcher.raise_unretrieved_error()
        self.fixture.require_awaited()

    def run_async(self, test: AsyncTest) -> None:
        __tracebackhide__ = True
        self.run_blocking(partial(self._run_loop, test))

    def _run_loop(self, test: AsyncTest) -> None:
        __tracebackhide__ = True
        loop = KillableLoop()
        watcher = self._watcher

        async def run_test() -> None:
            __tracebackhide__ = True
            await test(self.fixture)

        main = loop.create_task(run_test())
        asyncio.set_event_loop(loop)
        try:
            with watcher.watch(loop):
                loop.run_until_complete(main)
            watcher.raise_unretrieved_error()  # before the remaining tasks are cancelled
        except Hang as hang:
            if not main.done():  # `Hang` hit the event loop; cancel the test to see where it waits
                loop.run_until_complete(cancel_tasks([main]))
                with suppress(asyncio.InvalidStateError), _keep_traceback(hang):
                    main.result()
            raise
        finally:
            if not self._callers.has_killed:
                loop.run_until_complete(cancel_tasks([main, *watcher.tasks]))
                loop.close()
            asyncio.set_event_loop(None)


@contextmanager
def _keep_traceback(hang: Hang) -> Iterator[None]:
    __tracebackhide__ = True
    try:
        yield
    except asyncio.CancelledError as cancelled:
        raise Hang(*hang.args).with_traceback(cancelled.__traceback__) from None

"""The value of the fixture `dynamo_simulation`: methods that inject faults, and `under_faults`."""

import inspect
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from contextlib import AbstractContextManager
from itertools import count
from typing import Any, ClassVar, Final, NoReturn

from chaos.errors import SettingError
from chaos.faults.fault import Fault, parse_groups
from chaos.faults.methods import FaultMethods
from chaos.testing.runs.injector import FaultInjector, Wait
from dynamo.client.client import Client
from dynamo.client.sync_client import SyncClient
from dynamo.client.update_queue import bypass_update_queues
from dynamo.credentials import NO_LOGIN

Order = Callable[..., Wait | None]
"""A method of `FaultInjector`, which the fixture asks the run's injector to call."""

_NO_PROXY_SERVER: Final = (
    "dynamo_simulation has no proxy server for toxiproxy-python to control; use its fault methods,"
    ' such as split("n1,n2", "n3,n4,n5"), or use the dynamo_cluster fixture'
)

_USAGE: Final = (
    "under_faults accepts either coroutines, as in `await under_faults(shop())`, or synchronous"
    " functions, as in `under_faults(shop)`"
)


class SimulatedFault:
    """An active fault. Await it to wait until the nodes notice it; a `with` block also ends it."""

    def __init__(self, fixture: "SimulationFixture", fault: Fault, key: int) -> None:
        self._fixture = fixture
        self._key = key
        self._noticed = fixture.send_order(FaultInjector.begin_fault, fault, key)

    def __await__(self) -> Generator[Any, None, None]:
        return self._noticed.__await__()

    async def __aenter__(self) -> None:
        await self

    async def __aexit__(self, *_: object) -> None:
        await self._fixture.send_order(FaultInjector.end_fault, self._key)

    def __enter__(self) -> None:
        self._fixture.require_blocking("a blocking `with`")

    def __exit__(self, *_: object) -> None:
        self._fixture.send_order(FaultInjector.end_fault, self._key)


class SimulationFixture(FaultMethods[SimulatedFault]):
    """A simulated cluster (n1, n2, ...). Pass a group of nodes as one string, such as "n1,n2".

    Several faults can be active at the same time. A fault that is used in `with` or `async with`
    ends when the block exits. In an async test, await the methods that inject or end faults.
    """

    _client_options: ClassVar[Mapping[str, Any]] = NO_LOGIN

    def __init__(self, nodes: Sequence[str]) -> None:
        self.nodes: list[str] = list(nodes)
        self._next_key = count(1).__next__
        self._calls: list[Coroutine[Any, Any, Any]] = []

    def __repr__(self) -> str:
        return f"<{len(self.nodes)} simulated nodes>"

    @abstractmethod
    def url(self, node: str) -> str:
        """Return a node's HTTP URL."""

    @abstractmethod
    def redis_url(self, node: str) -> str:
        """Return a node's Redis URL."""

    def proxy_address(self) -> NoReturn:
        """Raise `SettingError`: only `dynamo_cluster` exposes a proxy server."""
        raise SettingError(_NO_PROXY_SERVER)

    def link_name(self, source: str, target: str) -> NoReturn:
        """Raise `SettingError`: only `dynamo_cluster` exposes a proxy server."""
        raise SettingError(_NO_PROXY_SERVER)

    def client(self, *nodes: str, retry_writes: bool = False) -> Client:
        """Create an asyncio client that connects only to the given nodes (default: all)."""
        return Client(
            [self.url(node) for node in self._parse_nodes(*nodes)],
            retry_writes=retry_writes,
            **self._client_options,
        )

    def sync_client(self, *nodes: str, retry_writes: bool = False) -> SyncClient:
        """Create a blocking client that connects only to the given nodes (default: all)."""
        self.require_blocking("a blocking client")
        return SyncClient(
            [self.url(node) for node in self._parse_nodes(*nodes)],
            retry_writes=retry_writes,
            **self._client_options,
        )

    @abstractmethod
    def beside(self, node: str) -> AbstractContextManager[None]:
        """Place clients created in the block on this node's side of any network partition or cut.

        These clients can reach only the nodes that this node can reach. Look up the node URLs and
        open the connections inside the block, or in tasks and servers that are started there.
        """

    def under_faults(self, *work: Awaitable[Any] | Callable[[], Any]) -> Any:  # noqa: ANN401
        """Run coroutines or plain functions concurrently, under this run's faults.

        If you pass coroutines, await the call. It returns once all faults have ended, the hints
        have been delivered and the replicas have converged.

        Returns:
            The result of the coroutine or function, or a list of results if you passed several. The
            result of a killed caller is None.
        """
        __tracebackhide__ = True
        functions = [
            caller
            for caller in work
            if callable(caller) and not inspect.iscoroutinefunction(caller)
        ]
        if not work or len(functions) < len(work):
            self._calls.append(self._await_under_faults(work))
            return self._calls[-1]
        self.require_blocking("a synchronous function in under_faults")
        self.send_order(FaultInjector.begin_under_faults)
        try:
            with bypass_update_queues():
                results = self._call_functions(functions)
        except BaseException:
            self.send_order(FaultInjector.abandon_under_faults)
            raise
        self.send_order(FaultInjector.end_under_faults)
        if any(map(inspect.iscoroutine, results)):
            _close_coroutines(results)
            raise SettingError(_USAGE)
        return results if len(work) > 1 else results[0]

    async def _await_under_faults(self, work: Sequence[Any]) -> Any:  # noqa: ANN401
        __tracebackhide__ = True
        try:
            if not work or not all(map(inspect.isawaitable, work)):
                raise SettingError(_USAGE)
            await self.send_order(FaultInjector.begin_under_faults)
        except SettingError:
            _close_coroutines(work)
            raise
        try:
            with bypass_update_queues():
                results = await self._await_coroutines(work)
        except BaseException:
            self.send_order(FaultInjector.abandon_under_faults)
            raise
        await self.send_order(FaultInjector.end_under_faults)
        return results if len(work) > 1 else results[0]

    def require_awaited(self) -> None:
        """Raise `SettingError` if a call to `under_faults` was never awaited."""
        __tracebackhide__ = True
        for call in self._calls:
            if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
                call.close()
                raise SettingError(f"under_faults was never awaited; {_USAGE}")

    def fault(self, words: Fault | str) -> SimulatedFault:
        """Inject the fault described by a string, such as "split n1,n2 n3,n4,n5"."""
        return SimulatedFault(self, Fault.parse(str(words)), self._next_key())

    def heal(self, source: str = "", target: str = "") -> Awaitable[None]:
        """End the faults between `source` and `target`, all faults of `source`, or by default all.

        If `source` is a fault, such as "throttle n1", only that fault ends. Killed and paused nodes
        are not affected; use `start` to bring them back.
        """
        return self.send_order(FaultInjector.heal, source, target)

    def start(self, nodes: str = "") -> Awaitable[None]:
        """Restart or resume the given nodes (default: all)."""
        return self.send_order(FaultInjector.start, self._parse_nodes(nodes) if nodes else None)

    def recover(self) -> Awaitable[None]:
        """End all faults, start all nodes, and wait until the replicas have converged."""
        return self.send_order(FaultInjector.recover)

    # -- methods that differ between virtual time and real ports ---------------------------------

    @abstractmethod
    def send_order(self, order: Order, *arguments: object) -> Awaitable[None]:
        """Call the method `order` of the run's `FaultInjector`.

        The call takes effect even if the result is never awaited.
        """

    @abstractmethod
    def require_blocking(self, what: str) -> None:
        """Declare that the test needs blocking IO, for the reason `what`.

        On virtual time this raises, and the test is rerun behind real ports, where it does nothing.
        """

    @abstractmethod
    def _call_functions(self, work: Sequence[Callable[[], Any]]) -> list[Any]: ...

    @abstractmethod
    async def _await_coroutines(self, work: Sequence[Awaitable[Any]]) -> list[Any]: ...

    def _parse_nodes(self, *groups: str) -> list[str]:
        return [node for group in parse_groups(groups, self.nodes) for node in group] or self.nodes

    def _parse_node(self, node: str) -> str:
        first, *more = self._parse_nodes(node)
        if more:
            raise SettingError(f"expected exactly one node, got {node!r}")
        return first


def _close_coroutines(values: Sequence[object]) -> None:
    for value in values:
        if isinstance(value, Coroutine):
            value.close()

"""A cluster of real nodes for application tests, usable with or without asyncio.

    with BreakableCluster() as cluster, cluster.sync_client("n1") as client:
        with cluster.split("n1,n2", "n3,n4,n5"):
            client.bucket("carts").put("ann", b"milk")

The nodes are controlled from a separate process (`control/`). The cluster therefore outlives each
test's event loop, and is unaffected by the tests' mocks, frozen clocks and forks.
"""

import asyncio
import itertools
import os
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any, Self

from chaos.errors import SettingError
from chaos.faults import fault as faults
from chaos.faults.methods import FaultMethods
from chaos.testing.control.client import ControlClient, PendingRequest, ReplyKind
from dynamo.client.client import Client
from dynamo.client.sync_client import SyncClient
from dynamo.core.ids import Address
from dynamo.credentials import NO_LOGIN
from dynamo.local.cluster_directory import NODES_DEFAULT


class Change:
    """The result of a fault or repair method, such as `split` or `heal`.

    Awaiting it or calling `str` on it waits until the nodes have noticed the change, and returns a
    one-line description of the effect on clients.
    """

    def __init__(self, request: PendingRequest) -> None:
        self._request = request

    def __await__(self) -> Generator[Any, None, str]:
        return asyncio.to_thread(self._request.wait).__await__()

    def __str__(self) -> str:
        return self._request.wait()


class ActiveFault(Change):
    """An active fault. If it is used in `with` or `async with`, it ends when the block exits."""

    def __init__(self, request: PendingRequest, undo: Callable[[], PendingRequest]) -> None:
        super().__init__(request)
        self._undo = undo
        self._is_entered = False

    def __enter__(self) -> str:
        self._enter()
        return str(self)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        undone = self._undo()
        if kind is not KeyboardInterrupt:
            undone.wait()

    async def __aenter__(self) -> str:
        self._enter()
        try:
            return await self
        except asyncio.CancelledError:
            self._undo()
            raise

    async def __aexit__(self, *_: object) -> None:
        await Change(self._undo())

    def _enter(self) -> None:
        if self._is_entered:
            raise SettingError("a fault cannot be reused; inject a new one for each `with` block")
        self._is_entered = True


class BreakableCluster(FaultMethods[ActiveFault]):
    """A cluster of real nodes (n1, n2, ...) behind proxies. Start it with `with` or `async with`.

    Pass a group of nodes as one string, such as "n1,n2". Several faults can be active at the same
    time. The fault and repair methods block until the nodes have noticed the change. Inside an
    event loop, they return as soon as the change is applied; use `await` or `async with` to wait
    for the nodes.

    These methods raise `SettingError` or `ServerMissing` if they changed nothing, and
    `ClusterError` if the nodes have not noticed the change in time.
    """

    def __init__(
        self,
        nodes: int = NODES_DEFAULT,
        *,
        data_dir: Path | str | None = None,
        say: Callable[[str], None] = lambda line: None,
    ) -> None:
        """Configure the cluster without starting it.

        The nodes' logs are kept in `data_dir`, and any earlier cluster in that directory is
        deleted. `say` is called with a progress message for each startup step. One of these
        messages names the proxy server in use.
        """
        if type(nodes) is not int or nodes < 1:
            raise SettingError(f"`nodes` must be a positive integer, got {nodes!r:.40}")
        self._count = nodes
        self._data_dir = data_dir
        self._say = say
        self._running: ControlClient | None = None
        self._fault_numbers = itertools.count()

    def __enter__(self) -> Self:
        control = self._spawn_control()
        try:
            control.send("begin").wait()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        control = self._running
        self._running = None
        if control is not None:
            control.stop()

    async def __aenter__(self) -> Self:
        control = self._spawn_control()
        try:
            await Change(control.send("begin"))
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.__exit__)

    @property
    def nodes(self) -> list[str]:
        """The names of the cluster members, from oldest to newest."""
        return self._send("nodes").wait().split()

    def url(self, node: str) -> str:
        """Return a node's HTTP URL."""
        return self._send("url", node).wait()

    def redis_url(self, node: str) -> str:
        """Return a node's Redis URL."""
        return self._send("redis-url", node).wait()

    def proxy_address(self) -> Address:
        """Return the host and port of the proxy server's API, for `toxiproxy-python`."""
        host, port = self._send("proxy-address").wait().split()
        return Address(host, int(port))

    def link_name(self, source: str, target: str) -> str:
        """Return the name of the proxy that carries `source`'s requests to `target`.

        The replies use the same proxy. Requests in the other direction use a different one.
        """
        return self._send("link-name", source, target).wait()

    def client(self, *nodes: str, retry_writes: bool = False) -> Client:
        """Create an asyncio client that connects only to the given nodes (default: all)."""
        return Client(
            self._send("urls", *nodes).wait().split(), retry_writes=retry_writes, **NO_LOGIN
        )

    def sync_client(self, *nodes: str, retry_writes: bool = False) -> SyncClient:
        """Create a blocking client that connects only to the given nodes (default: all)."""
        return SyncClient(
            self._send("urls", *nodes).wait().split(), retry_writes=retry_writes, **NO_LOGIN
        )

    def fault(self, words: faults.Fault | str) -> ActiveFault:
        """Inject the fault described by a string, such as "split n1,n2 n3,n4,n5"."""
        fault = faults.Fault.parse(str(words))
        number = next(self._fault_numbers)
        # The key includes the process id, so a forked child that exits `with` cannot end the fault.
        request = self._change("inject", f"{os.getpid()}-{number}", str(fault))
        return ActiveFault(request, lambda: self._send("undo", f"{os.getpid()}-{number}"))

    def heal(self, source: str = "", target: str = "") -> Change:
        """End the faults between `source` and `target`, all faults of `source`, or by default all.

        If `source` is a fault, such as "throttle n1", only that fault ends. Killed and paused nodes
        are not affected; use `start` to bring them back.
        """
        return Change(self._change("heal", source, target))

    def start(self, nodes: str = "") -> Change:
        """Restart or resume the given nodes (default: all)."""
        return Change(self._change("start", nodes))

    def recover(self) -> Change:
        """End all faults, start all nodes, and wait until the replicas have converged."""
        return Change(self._change("recover"))

    def add(self) -> Change:
        """Start a new node, and wait until it has received its ring partitions."""
        return Change(self._change("add"))

    def leave(self, nodes: str) -> Change:
        """Decommission nodes: they hand over their ring partitions and then exit."""
        return Change(self._change("leave", nodes))

    def reset(
        self,
        *,
        hinted_handoff: bool = True,
        read_repair: bool = True,
        anti_entropy: bool = True,
        hints_before_reads: bool = True,
    ) -> Change:
        """Restart the cluster at the same addresses: original members, no faults, no data.

        Pass `False` to disable a repair mechanism until the next reset. Replicas may then never
        converge, in which case `recover` raises `ClusterError`. Without `anti_entropy`, a wiped
        node is not rebuilt, but still counts towards read quorums. Without `hints_before_reads`,
        reads can be stale until all hints have been delivered.
        """
        repairs = {
            "hinted_handoff": hinted_handoff,
            "read_repair": read_repair,
            "anti_entropy": anti_entropy,
            "hints_before_reads": hints_before_reads,
        }
        for name, is_enabled in repairs.items():
            if type(is_enabled) is not bool:
                raise SettingError(f"`{name}` must be True or False, got {is_enabled!r:.40}")
        return Change(self._change("reset", *(name for name in repairs if not repairs[name])))

    def _spawn_control(self) -> ControlClient:
        if self._running is not None:
            raise SettingError("the cluster is already running")
        self._running = ControlClient(self._count, os.fspath(self._data_dir or ""), self._say)
        return self._running

    def _send(self, *words: str) -> PendingRequest:
        if self._running is None:
            raise SettingError("the cluster is not running; use it inside `with` or `async with`")
        return self._running.send(*words)

    def _change(self, *words: str) -> PendingRequest:
        request = self._send(*words)
        request.wait(ReplyKind.APPLIED if _is_in_event_loop() else ReplyKind.RESULT)
        return request


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True

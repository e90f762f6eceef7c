"""Real nodes for the tests of an application, with or without asyncio.

    with BreakableCluster() as cluster, cluster.sync_client("n1") as client:
        with cluster.split("n1,n2", "n3,n4,n5"):
            client.bucket("carts").put("ann", b"milk")

The nodes are controlled from a thread with its own event loop, so the cluster outlives the loops of
single tests.
"""

import asyncio
import tempfile
import threading
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

from chaos.clusters.control import ON_CHANGE_APPLIED, ClusterControl
from chaos.errors import SettingError
from chaos.faults.fault import FaultSpec
from chaos.faults.methods import FaultCalls
from dynamo.client.client import Client
from dynamo.client.sync_client import SyncClient
from dynamo.credentials import NO_LOGIN
from dynamo.local.cluster_directory import NODES_DEFAULT

_Work = Callable[[ClusterControl], Coroutine[None, None, str]]


class Change:
    """The result of a fault or repair method, such as `split` or `heal`.

    `await` and `str` wait until the nodes have noticed the change, and return one line of text
    that describes its effect on clients.
    """

    def __init__(self, noticed: Future[str]) -> None:
        self._noticed = noticed

    def __await__(self) -> Generator[Any, None, str]:
        # Shielded: a change that is cancelled halfway would leave links and processes in an unknown
        # state.
        return asyncio.shield(asyncio.wrap_future(self._noticed)).__await__()

    def __str__(self) -> str:
        return self._noticed.result()


class Fault(Change):
    """An active fault. Used in `with` or `async with`, it ends when the block exits."""

    def __init__(self, noticed: Future[str], undo: Callable[[], Future[str]]) -> None:
        super().__init__(noticed)
        self._undo = undo
        self._is_entered = False

    def __enter__(self) -> str:
        self._enter()
        return str(self)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        undone = self._undo()
        if kind is not KeyboardInterrupt:
            undone.result()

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
            raise SettingError("a fault serves one block; call its verb again for another")
        self._is_entered = True


class BreakableCluster(FaultCalls[Fault]):
    """The nodes n1, n2, ... behind proxies, which run inside `with` or `async with`.

    A group of nodes is one string, such as "n1,n2". Several faults can be active at once. A fault
    or repair method returns when the nodes have noticed its change. Inside an event loop it returns
    when the change is made, and `await` or `async with` waits for the nodes.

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
        """Describe the cluster, without starting it.

        The nodes' logs are kept in `data_dir`. An earlier cluster in that directory is deleted.
        `say` gets a line for each step of the start, and one names the proxy server in use.
        """
        if type(nodes) is not int or nodes < 1:
            raise SettingError(f"`nodes` is a number from 1, not {nodes!r:.40}")
        self._count, self._data_dir, self._say = nodes, data_dir, say
        self._running: tuple[ClusterControl, asyncio.AbstractEventLoop] | None = None
        self._stack: ExitStack | None = None

    def __enter__(self) -> Self:
        try:
            self._running = self._begin().result()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        stack, self._stack, self._running = self._stack, None, None
        if stack is not None:
            stack.close()

    async def __aenter__(self) -> Self:
        try:
            self._running = await asyncio.shield(asyncio.wrap_future(self._begin()))
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.__exit__)

    @property
    def nodes(self) -> list[str]:
        """The names of the members, the newest last."""
        return list(self._control.nodes)

    def url(self, node: str) -> str:
        """The HTTP address of a node."""
        return self._control.url(node)

    def redis_url(self, node: str) -> str:
        """The address of a node for Redis clients."""
        return self._control.redis_url(node)

    def client(self, *nodes: str) -> Client:
        """An asyncio client that knows only these nodes; by default all."""
        return self._control.client(*nodes)

    def sync_client(self, *nodes: str) -> SyncClient:
        """A blocking client that knows only these nodes; by default all."""
        return SyncClient(self._control.urls(*nodes), **NO_LOGIN)

    def fault(self, words: FaultSpec | str) -> Fault:
        """Begin the fault that a string describes, such as "split n1,n2 n3,n4,n5"."""
        fault, key = FaultSpec.parse(str(words)), object()
        noticed = self._change(lambda control: control.make(fault, key))
        return Fault(noticed, lambda: self._submit(lambda control: control.undo(key)))

    def heal(self, source: str = "", target: str = "") -> Change:
        """End the faults between `source` and `target`, all faults of `source`, or by default all.

        Killed and paused nodes stay so until `start`.
        """
        return Change(self._change(lambda control: control.heal(source, target)))

    def start(self, nodes: str = "") -> Change:
        """Restart or resume these nodes, or all."""
        return Change(self._change(lambda control: control.start(nodes)))

    def recover(self) -> Change:
        """End all faults, start all nodes, and wait until all replicas are equal."""
        return Change(self._change(ClusterControl.recover))

    def add(self) -> Change:
        """Start a new node, and wait until it has its partitions."""
        return Change(self._change(ClusterControl.add))

    def leave(self, nodes: str) -> Change:
        """Let nodes hand over their partitions and exit."""
        return Change(self._change(lambda control: control.leave(nodes)))

    def reset(self) -> Change:
        """Restart the cluster at the same addresses: original members, no faults, no data."""
        return Change(self._change(ClusterControl.reset))

    @property
    def _control(self) -> ClusterControl:
        if self._running is None:
            raise SettingError("the cluster runs only inside `with` or `async with`")
        return self._running[0]

    def _submit(self, work: _Work) -> Future[str]:
        begun = work(self._control)
        assert self._running is not None
        return asyncio.run_coroutine_threadsafe(begun, self._running[1])

    def _change(self, work: _Work) -> Future[str]:
        made = Future[str]()

        async def reporting(control: ClusterControl) -> str:
            ON_CHANGE_APPLIED.set(lambda: None if made.done() else made.set_result(""))
            return await work(control)

        noticed = self._submit(reporting)
        wait([noticed, made] if _is_in_event_loop() else [noticed], return_when=FIRST_COMPLETED)
        if noticed.done():
            noticed.result()
        return noticed

    def _begin(self) -> Future[tuple[ClusterControl, asyncio.AbstractEventLoop]]:
        if self._stack is not None:
            raise SettingError("the cluster runs already")
        self._stack = stack = ExitStack()
        data_dir = self._data_dir or stack.enter_context(tempfile.TemporaryDirectory("-dynamo"))
        started = Future[tuple[ClusterControl, asyncio.AbstractEventLoop]]()
        stopping = Future[None]()

        async def run() -> None:
            main, loop = asyncio.current_task(), asyncio.get_running_loop()
            assert main is not None
            asyncio.wrap_future(stopping).add_done_callback(lambda _: main.cancel())
            control = ClusterControl(
                Path(data_dir),
                nodes=self._count,
                fresh=True,
                for_tests=True,
                say_progress=self._say,
            )
            async with control:
                started.set_result((control, loop))
                await asyncio.Future()

        def run_thread() -> None:
            try:
                with suppress(asyncio.CancelledError):
                    asyncio.run(run())
            except Exception as error:
                if started.done():
                    raise
                started.set_exception(error)

        thread = threading.Thread(target=run_thread, name="BreakableCluster", daemon=True)
        thread.start()
        stack.callback(thread.join)  # cannot hang: every shutdown step has a deadline
        stack.callback(stopping.set_result, None)
        return started


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True

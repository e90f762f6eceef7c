"""Runs another program against a real cluster while faults are injected and healed."""

import asyncio
import itertools
import os
import secrets
import signal
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from typing import Final

from aiohttp import web

from chaos.clusters.control import ON_CHANGE_APPLIED, ClusterControl
from chaos.clusters.local.ports import HOST
from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.errors import LabError
from chaos.faults.fault import Fault
from chaos.faults.generator import DEFAULT_KINDS, FaultTarget, choose_shape, select_fault_shapes
from chaos.faults.schedule import ScheduledFault
from dynamo.errors import DynamoError
from dynamo.terminal.options import NODES_VARIABLE

_FAULT_FREE_S: Final = (0.5, 2.0)
_FAULT_DURATION_S: Final = (1.0, 4.0)
_STOP_S_MAX: Final = 5.0
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


def make_node_environment(
    urls: Iterable[str], redis_urls: Iterable[str], recover_url: str
) -> dict[str, str]:
    """Build the environment variables that give a command the nodes' addresses."""
    return {
        NODES_VARIABLE: ",".join(urls),
        "DYNAMO_REDIS_URLS": ",".join(redis_urls),
        "DYNAMO_RECOVER_URL": recover_url,
    }


def draw_schedule(
    seed: int, nodes: Sequence[str], faults: Sequence[Fault]
) -> Iterator[ScheduledFault]:
    """Yield an endless schedule that cycles through `faults`, or random faults if it is empty.

    Each `at_s` is measured from the end of the previous fault.
    """
    rng = Random(seed)
    shapes = select_fault_shapes(DEFAULT_KINDS)
    for given in itertools.cycle(faults or [None]):
        at_s = rng.uniform(*_FAULT_FREE_S)
        fault = given or choose_shape(rng, shapes).draw(FaultTarget.draw_at_random(rng, nodes))
        yield ScheduledFault(
            fault, rng.uniform(*_FAULT_DURATION_S), at_s=at_s, after_detection=True
        )


class CommandRun:
    """Runs the user's command once, against a new cluster under a schedule of faults."""

    def __init__(
        self, command: Sequence[str], schedule: Iterator[ScheduledFault], say: LinePrinter
    ) -> None:
        self._command = command
        self._schedule = schedule
        self._say = say
        self._process: asyncio.subprocess.Process | None = None
        self._signal = 0
        self._begun_s = 0.0
        self._faults = 0
        self._recovery_requested = asyncio.Event()

    async def run(self, nodes: int) -> int:
        """Run the command. Returns its exit status, or 128 plus the signal that ended it.

        Raises:
            LabError, DynamoError: the cluster did not start, or did not notice a fault in time.
            OSError: the command cannot be started.
        """
        main = asyncio.current_task()
        assert main is not None
        for number in _SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, self._on_signal, number, main)
        with tempfile.TemporaryDirectory("-dynamo") as directory, suppress(asyncio.CancelledError):
            async with ClusterControl(
                Path(directory), nodes=nodes, for_tests=True, say_progress=self._say
            ) as control:
                return await self._under_faults(control)
        return 128 + self._signal

    def _on_signal(self, number: int, main: asyncio.Task[object]) -> None:
        if self._process is None and not self._signal:
            self._signal = number
            main.cancel()
        elif not (number in (signal.SIGINT, signal.SIGQUIT) and _is_in_foreground()):
            # The terminal sends SIGINT and SIGQUIT to a foreground command itself.
            self._send(number)

    def _send(self, number: int) -> None:
        if self._process is not None and self._process.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, number)

    async def _under_faults(self, control: ClusterControl) -> int:
        async def recovered() -> str:
            self._recovery_requested.set()
            return await asyncio.shield(breaking)

        async with _serve_callback(recovered) as recover_url:
            redis_urls = map(control.redis_url, control.nodes)
            variables = make_node_environment(control.urls(), redis_urls, recover_url)
            breaking = asyncio.create_task(self._inject_until_recovery(control))
            try:
                self._process = process = await asyncio.create_subprocess_exec(
                    *self._command, env=os.environ | variables
                )
                ended = asyncio.create_task(process.wait())
                await asyncio.wait([ended, breaking], return_when=asyncio.FIRST_COMPLETED)
                if breaking.done() and (failure := breaking.exception()):
                    self._send(signal.SIGTERM)
                    await asyncio.wait([ended], timeout=_STOP_S_MAX)
                    self._send(signal.SIGKILL)
                    await ended
                    raise failure
                status = await ended
            finally:
                breaking.cancel()
                await asyncio.wait([breaking])
        if not self._faults:
            did = "requested recovery" if self._recovery_requested.is_set() else "exited"
            self._say(f"the command {did} before any fault was injected")
        return status if status >= 0 else 128 - status

    async def _inject_until_recovery(self, control: ClusterControl) -> str:
        self._begun_s = asyncio.get_running_loop().time()
        for scheduled in self._schedule:
            if await self._is_recovery_requested_within(scheduled.at_s):
                break
            await self._break(control, scheduled)
        await control.recover()
        self._tell("cluster recovered and replicas converged; fault injection has stopped")
        return "recovered\n"

    async def _break(self, control: ClusterControl, scheduled: ScheduledFault) -> None:
        def begun() -> None:
            self._faults += 1
            self._tell(f"{scheduled.fault.sentence} ({scheduled.fault})")

        before = ON_CHANGE_APPLIED.set(begun)
        await control.inject(scheduled.fault, scheduled)
        await self._is_recovery_requested_within(scheduled.lasts_s)
        ON_CHANGE_APPLIED.set(lambda: self._tell("fault ended"))
        await control.undo(scheduled)
        ON_CHANGE_APPLIED.reset(before)

    async def _is_recovery_requested_within(self, wait_s: float) -> bool:
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._recovery_requested.wait()
        return self._recovery_requested.is_set()

    def _tell(self, line: str) -> None:
        self._say(f"{asyncio.get_running_loop().time() - self._begun_s:5.1f} s  {line}")


@asynccontextmanager
async def _serve_callback(work: Callable[[], Awaitable[str]]) -> AsyncIterator[str]:
    """Serve a URL that calls `work` and responds with its result.

    The path is random, so that a web page in the user's browser cannot guess it.
    """

    async def handle(_: web.Request) -> web.Response:
        try:
            return web.Response(text=await work())
        except (LabError, DynamoError) as error:
            return web.Response(text=f"{error}\n", status=503)

    app = web.Application()
    path = f"/{secrets.token_hex(8)}"
    app.router.add_route("*", path, handle)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.2)
    await runner.setup()
    try:
        await web.TCPSite(runner, HOST, 0).start()
        yield f"http://{HOST}:{runner.addresses[0][1]}{path}"
    finally:
        await runner.cleanup()


def _is_in_foreground() -> bool:
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False

"""Nodes that start in a tenth of a second, because `fork_server.py` forks them."""

import asyncio
import json
import os
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, cast

from chaos.clusters.local.modules import module_command
from dynamo.local.node_process import READY_S_MAX, STOP_S_MAX, NodeProcess
from dynamo.settings.toml_files import Settings, write
from dynamo.settings.variables import without_setting_variables

_FORK_SERVER_EXITED: Final = "the fork server that starts the nodes has exited"


class _Child:
    """A forked node, with the subset of `asyncio.subprocess.Process` that `ServerProcess` uses."""

    def __init__(self) -> None:
        self.pid = 0
        self.returncode: int | None = None
        self.started = asyncio.Event()
        self._ended = asyncio.Event()

    def end(self, status: int) -> None:
        self.returncode = status
        self.started.set()
        self._ended.set()

    async def wait(self) -> None:
        await self._ended.wait()


class _ForkClient:
    """The client of a fork server: sends it requests, and tracks the children that it reports."""

    def __init__(self, requests: asyncio.StreamWriter, answers: asyncio.StreamReader) -> None:
        self._requests = requests
        self._answers = answers
        self._asked = deque[_Child]()

    async def fork(self, *words: str) -> _Child:
        if self._answers.at_eof():
            raise OSError(_FORK_SERVER_EXITED)
        self._asked.append(child := _Child())
        self._requests.write(f"{json.dumps(words)}\n".encode())
        async with asyncio.timeout(READY_S_MAX):
            await child.started.wait()
        if not child.pid:
            raise OSError(_FORK_SERVER_EXITED)
        return child

    async def follow(self) -> None:
        running: dict[int, _Child] = {}
        async for line in self._answers:
            pid, *status = map(int, line.split())
            if status:
                running.pop(pid).end(status[0])
            else:
                running[pid] = child = self._asked.popleft()
                child.pid = pid
                child.started.set()
        for child in (*running.values(), *self._asked):
            child.end(1)


class _ForkedNode(NodeProcess):
    def __init__(
        self,
        forks: _ForkClient,
        settings: Settings,
        home: Path,
        lock_fd: int,
        *,
        command: Sequence[str],
    ) -> None:
        super().__init__(settings, home, lock_fd, command=command)
        self._forks = forks

    async def _spawn(self, log_fd: int) -> asyncio.subprocess.Process:
        write(self.settings, self.settings_path)
        arguments = ("serve", "--config", str(self.settings_path), "--stop-on-eof")
        child = await self._forks.fork(str(self.log_path), *arguments)
        return cast("asyncio.subprocess.Process", child)


@asynccontextmanager
async def run_fork_server(data_dir: Path) -> AsyncIterator[Callable[..., NodeProcess]]:
    """Start a fork server, and yield a node factory for the `node_type` of a `LocalCluster`.

    The forked nodes are killed when the block exits.
    """
    server = await asyncio.create_subprocess_exec(
        *module_command("chaos.clusters.real.fork_server"),
        data_dir,  # unused; shows in `ps` which cluster this server belongs to
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env=without_setting_variables(os.environ),
        start_new_session=True,  # Ctrl-C on a terminal must reach only the parent
    )
    assert server.stdin is not None
    assert server.stdout is not None
    forks = _ForkClient(server.stdin, server.stdout)
    following = asyncio.create_task(forks.follow())
    try:
        yield partial(_ForkedNode, forks)
    finally:
        server.stdin.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_S_MAX):
                await asyncio.gather(following, server.wait())

"""The process that runs a `BreakableCluster`'s nodes, isolated from the test's mocks.

Its arguments are the test's process id, the number of nodes, and the data directory or "". It reads
requests from stdin, in the format described in `client.py`. It stops the nodes and exits on a
`stop` request, on a signal, or when the test's process has exited.
"""

import asyncio
import json
import os
import pickle
import socket
import sys
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from chaos.clusters.control import ON_CHANGE_APPLIED, ClusterControl
from chaos.testing.control.client import REPLY_LENGTH, REQUEST_BYTES_MAX, ReplyKind
from chaos.testing.control.verbs import run_verb
from dynamo.process.signals import make_stop_signal_event

_PARENT_POLL_S: Final = 0.2


class _ControlServer:
    _control: ClusterControl

    def __init__(self, nodes: int, data_dir: str) -> None:
        self._nodes = nodes
        self._data_dir = data_dir
        self._stack = AsyncExitStack()
        self._tasks = set[asyncio.Task[None]]()
        self._stopping = make_stop_signal_event()

    async def serve(self, requests: socket.socket, parent_pid: int) -> None:
        loop = asyncio.get_running_loop()
        async with self._stack:
            loop.add_reader(requests, self._accept, requests)
            while os.getppid() == parent_pid and not self._stopping.is_set():
                with suppress(TimeoutError):
                    async with asyncio.timeout(_PARENT_POLL_S):
                        await self._stopping.wait()
            loop.remove_reader(requests)
            cancelled = [task for task in self._tasks if task.cancel()]
            await asyncio.gather(*cancelled, return_exceptions=True)

    def _accept(self, requests: socket.socket) -> None:
        request, [descriptor], _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 1)
        os.set_inheritable(descriptor, False)
        words = json.loads(request)
        if words == ["stop"]:  # no reply: the client sees its socket close when we exit
            self._stopping.set()
            return
        task = asyncio.create_task(self._answer(words, socket.socket(fileno=descriptor)))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _answer(self, words: Sequence[str], replies: socket.socket) -> None:
        with replies:
            ON_CHANGE_APPLIED.set(partial(_reply, replies, ReplyKind.APPLIED, ""))
            try:
                _reply(replies, ReplyKind.RESULT, await self._run(words, replies))
            except Exception as error:
                _reply(replies, ReplyKind.RESULT, error)

    async def _run(self, words: Sequence[str], replies: socket.socket) -> str:
        match words:
            case ["begin"]:
                control = ClusterControl(
                    Path(
                        self._data_dir
                        or self._stack.enter_context(tempfile.TemporaryDirectory("-dynamo"))
                    ),
                    nodes=self._nodes,
                    fresh=True,
                    for_tests=True,
                    say_progress=partial(_reply, replies, ReplyKind.PROGRESS),
                )
                self._control = await self._stack.enter_async_context(control)
                return ""
            case ["nodes"]:
                return " ".join(self._control.nodes)
            case ["urls", *groups]:
                return " ".join(self._control.urls(*groups))
            case ["url", node]:
                return self._control.url(node)
            case ["redis-url", node]:
                return self._control.redis_url(node)
            case ["proxy-address"]:
                parts = urlsplit(self._control.proxy_url)
                return f"{parts.hostname} {parts.port}"
            case ["link-name", source, target]:
                return self._control.link_name(source, target)
            case ["reset", *disabled_repairs]:
                return await self._control.reset(disabled_repairs)
            case ["inject", key, fault]:
                return await run_verb(self._control, [fault], key)
            case ["undo", key]:
                return await self._control.undo(key)
        return await run_verb(self._control, words)


def _reply(replies: socket.socket, kind: ReplyKind, content: str | Exception) -> None:
    pickled = pickle.dumps((kind, content))
    with suppress(OSError):  # the client has stopped waiting for the reply
        replies.sendall(REPLY_LENGTH.pack(len(pickled)) + pickled)


async def _main(parent_pid: str, nodes: str, data_dir: str) -> None:
    with socket.socket(fileno=0) as requests:
        await _ControlServer(int(nodes), data_dir).serve(requests, int(parent_pid))


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))

"""Runs Toxiproxy, or a server with its API, as a child process on a free port."""

import asyncio
import json
import mmap
import os
import re
import secrets
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.local.waiting import wait_until
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.errors import MeshError
from dynamo.core.ids import Address

VERSION: Final = "2.12.0"
"""The Toxiproxy version with which the lab was developed and measured."""

READY_S_MAX: Final = 30.0  # Toxiproxy usually takes 10 ms, and the relay 0.5 s

_STOP_S_MAX: Final = 5.0
_POLL_CALL_S_MAX: Final = 1.0

# A command prefix that makes a program exit when this process does. Start the command in a new
# session. The shell execs the program. A subshell kills the process group when stdin reaches EOF or
# gets a line, so the program and its children exit even if this process is killed.
EXIT_WITH_PARENT: Final = (
    "/bin/sh",
    "-c",
    'exec 3<&0; (read _ <&3; kill -9 -$$) >&- 2>&- & exec "$@" 3<&- </dev/null',
    "sh",
)

_MODULE: Final = re.compile(rb"mod\tgithub\.com/Shopify/toxiproxy/v2\tv([0-9][^\t\n]*)")


class ProxyServer:
    """A running server: `async with ProxyServer(name, command, log_path) as server`.

    `api` and `version` are set inside the block. It logs to a file, because a full pipe blocks it.
    """

    api: ToxiproxyClient

    def __init__(self, name: str, command: Sequence[str], log_path: Path) -> None:
        """`command` must take Toxiproxy's options `-host`, `-port` and `-config`."""
        self.version = ""
        self.log_path = log_path
        self._name = name
        self._command = command
        self._config_path = log_path.with_suffix(".json")
        self._process: asyncio.subprocess.Process | None = None

    @property
    def pid(self) -> int | None:
        """The server's process id; None if it does not run."""
        process = self._process
        return None if process is None or process.returncode is not None else process.pid

    async def __aenter__(self) -> Self:
        (port,) = free_ports(1)
        self.api = ToxiproxyClient(Address(HOST, port), call_s_max=_POLL_CALL_S_MAX)
        marker_name = f"mark-{secrets.token_hex(8)}"
        try:
            self._process = await self._spawn(port, marker_name)
            await self._wait_until_ready(marker_name)
        except BaseException:
            await self._stop()
            raise
        self.api.close()
        self.api = ToxiproxyClient(self.api.address, name=self._name)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stop()

    async def _spawn(self, port: int, marker_name: str) -> asyncio.subprocess.Process:
        try:
            self.log_path.parent.mkdir(parents=True, exist_ok=True)
            self._config_path.write_text(json.dumps([_marker(marker_name)]))
            with self.log_path.open("ab") as log:
                return await asyncio.create_subprocess_exec(
                    *(*EXIT_WITH_PARENT, *self._command),
                    *("-host", HOST, "-port", str(port), "-config", str(self._config_path)),
                    stdin=asyncio.subprocess.PIPE,
                    stdout=log,
                    stderr=asyncio.subprocess.STDOUT,
                    env=os.environ | {"LOG_LEVEL": "error"},  # otherwise it logs every connection
                    start_new_session=True,  # Ctrl-C on a terminal must reach only the parent
                )
        except OSError as error:
            raise MeshError(f"cannot start {self._name}: {error}") from error

    async def _wait_until_ready(self, marker_name: str) -> None:
        async def is_ready() -> bool:
            with suppress(MeshError):
                # The marker proxy shows that this is our server and not another on the same port.
                if marker_name in await self.api.proxies():
                    return True
            if self.pid is None:
                raise MeshError(f"{self._name} did not start: {self._last_log_line()}")
            return False

        if not await wait_until(is_ready, within_s=READY_S_MAX):
            raise MeshError(
                f"{self._name} did not respond at {self.api.address} within {READY_S_MAX:g} s:"
                f" {self._last_log_line()}"
            )
        self.version = await self.api.version()

    def _last_log_line(self) -> str:
        with suppress(OSError):
            lines = self.log_path.read_text(errors="replace").strip().splitlines()
            if lines:
                return lines[-1]
        return "no log output"

    async def _stop(self) -> None:
        self.api.close()
        if self._process is None:
            return
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            async with asyncio.timeout(_STOP_S_MAX):
                await self._process.wait()
        except TimeoutError:
            with suppress(ProcessLookupError):
                self._process.kill()
            await self._process.wait()


class ToxiproxyServer(ProxyServer):
    """A running Toxiproxy, which logs into `directory`."""

    def __init__(self, binary: Path, directory: Path) -> None:
        super().__init__("Toxiproxy", (str(binary), "-proxy-metrics"), directory / "toxiproxy.log")
        self.binary = binary

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        if self.version == "git":  # what a binary from `go install` reports
            self.version = embedded_version(self.binary) or self.version
        return self


def _marker(marker_name: str) -> dict[str, object]:
    return {"name": marker_name, "listen": f"{HOST}:0", "upstream": f"{HOST}:1", "enabled": False}


def embedded_version(binary: Path) -> str | None:
    """The Toxiproxy version that Go has embedded in the binary; None if there is none."""
    try:
        with (
            binary.open("rb") as file,
            mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
        ):
            found = _MODULE.search(content)
            return found[1].decode() if found else None
    except (OSError, ValueError):
        return None

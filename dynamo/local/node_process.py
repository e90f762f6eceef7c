"""One node of a local cluster: starts, stops, pauses, kills and wipes its process.

Nodes run with `--stop-on-eof`: they end when the pipe to their standard input closes, so a killed
parent leaves no processes behind.
"""

import asyncio
import enum
import os
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from dynamo.client.client import Client
from dynamo.config import NodeConfig
from dynamo.core.ids import NodeId
from dynamo.core.users.book import LOCAL_ADMIN
from dynamo.credentials import NO_LOGIN, CredentialOptions
from dynamo.errors import DynamoError, StartupError
from dynamo.local_admin import local_address, local_url
from dynamo.process.private_files import FILE_MODE
from dynamo.settings import Settings, write
from dynamo.variables import without_settings

COMMAND: Final = (sys.executable, "-m", "dynamo")
"""The command that runs a node, followed by `serve --config FILE`."""

READY_S_MAX: Final = 30.0  # two seconds is usual; five nodes on one busy core need more

STOP_S_MAX: Final = 10.0  # enough to flush the store; then the process is killed

_PING_S_MAX: Final = 1.0
_POLL_S: Final = 0.05
_LAST_WORDS_BYTES_MAX: Final = 4096

# Nodes trust only their cluster's authority, but aiohttp reads all root certificates when it is
# imported. That is an eighth of a node's start.
_ENVIRONMENT: Final = {"SSL_CERT_FILE": os.devnull}


class ProcessState(enum.StrEnum):
    """The state of a node's process, as its parent knows it."""

    STARTING = "starting"
    SERVING = "serving"
    PAUSED = "paused"
    STOPPED = "stopped"
    DIED = "died"


class NodeProcess:
    """One node of a local cluster, running or not.

    Attributes:
        config: its settings; changes apply from the next start on.
        settings_path: its settings file.
        log_path: the file with its standard output and error.
    """

    def __init__(
        self,
        settings: Settings,
        directory: Path,
        lock_fd: int,
        *,
        command: Sequence[str] = COMMAND,
    ) -> None:
        """Describe the node. Starts nothing yet.

        Args:
            settings: its settings.
            directory: its existing directory; a relative `data_dir` is inside.
            lock_fd: a file that its process inherits.
            command: the command to run instead of `python -m dynamo`.
        """
        self.config = settings.node
        self.settings_path = directory / "node.toml"
        self.log_path = directory / "log"
        self._settings = settings
        self._lock_fd = lock_fd
        self._command = tuple(command)
        self._process: asyncio.subprocess.Process | None = None
        self._state = ProcessState.STOPPED

    @property
    def node_id(self) -> NodeId:
        """Its id."""
        return self.config.node_id

    @property
    def settings(self) -> Settings:
        """Its own settings and those of its cluster."""
        return self._settings

    @property
    def url(self) -> str:
        """Its HTTP address; with https if it shows clients a certificate of its cluster."""
        has_tls = self.config.certs_dir and not self.config.http_cert
        return f"{'https' if has_tls else 'http'}://{local_address(self.config)}"

    def client(self, timeout_s: float, *, as_admin: bool = False) -> Client:
        """A client that may ask it anything, until its next start.

        `as_admin`: it also logs in while logins are off, as changes of users and regions need.

        Raises:
            ConfigError: it has logins, and has not written that of `local-admin` yet.
        """
        login: CredentialOptions = NO_LOGIN
        if as_admin or self.config.logins != "off":
            login = {"login_file": self._data_dir / LOCAL_ADMIN}
        return Client([local_url(self.config)], timeout_s=timeout_s, **login)

    @property
    def _data_dir(self) -> Path:
        return self.settings_path.parent / self.config.data_dir

    @property
    def state(self) -> ProcessState:
        """The current state of its process."""
        if self.exit_status is not None and self._state is not ProcessState.STOPPED:
            return ProcessState.DIED
        return self._state

    @property
    def pid(self) -> int | None:
        """The id of its process; None if it does not run."""
        return None if self._process is None or self.exit_status is not None else self._process.pid

    @property
    def exit_status(self) -> int | None:
        """The exit status of the last process, negative for a signal; None if it has not ended."""
        return None if self._process is None else self._process.returncode

    def last_words(self) -> str:
        """The last line of its log."""
        try:
            with self.log_path.open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - _LAST_WORDS_BYTES_MAX))
                lines = file.read().decode(errors="replace").strip().splitlines()
        except OSError as error:
            return f"no log at {self.log_path}: {error.strerror}"
        return lines[-1] if lines else "(the log is empty)"

    async def start(self) -> None:
        """Start the process. `ready` waits until it serves.

        Raises:
            StartupError: its files cannot be written, or the process cannot be created.
        """
        assert self.pid is None, f"{self.node_id} runs already"
        try:
            self._process = await self._spawn()
        except OSError as error:
            raise StartupError(f"cannot start {self.node_id}: {error}") from error
        self._state = ProcessState.STARTING

    async def _spawn(self) -> asyncio.subprocess.Process:
        write(self._settings, self.settings_path)
        log_fd = os.open(self.log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, FILE_MODE)
        try:
            return await asyncio.create_subprocess_exec(
                *self._command,
                *("serve", "--config", str(self.settings_path), "--stop-on-eof"),
                stdin=asyncio.subprocess.PIPE,
                stdout=log_fd,
                stderr=asyncio.subprocess.STDOUT,
                env=without_settings(os.environ) | _ENVIRONMENT,
                pass_fds=(self._lock_fd,),
                start_new_session=True,  # Ctrl-C on a terminal must reach only the parent
            )
        finally:
            os.close(log_fd)

    async def ready(self, timeout_s: float = READY_S_MAX) -> None:
        """Wait until it serves.

        Raises:
            StartupError: it ended, or did not serve in time.
        """
        try:
            async with (
                asyncio.timeout(timeout_s),
                Client([local_url(self.config)], timeout_s=_PING_S_MAX, **NO_LOGIN) as client,
            ):
                await self._until_answered(client)
        except TimeoutError:
            raise StartupError(
                f"{self.node_id} does not serve on {self.url} after {timeout_s:.3g} s;"
                f" its log is {self.log_path}"
            ) from None
        self._state = ProcessState.SERVING

    async def _until_answered(self, client: Client) -> None:
        served = False
        while not served:
            try:
                await client.ping()
                served = True
            except DynamoError:
                await asyncio.sleep(_POLL_S)
            # Checked after the ping, because another process on that port might have answered it.
            if self.pid is None:
                why = self.last_words().removeprefix("Error: ")  # this error gets its own prefix
                raise StartupError(f"{self.node_id} did not start: {why}")

    async def stop(self, timeout_s: float = STOP_S_MAX) -> None:
        """Stop it with SIGTERM, or with SIGKILL after `timeout_s`. Does nothing if it is down."""
        self._state = ProcessState.STOPPED
        self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)  # a paused process gets SIGTERM only after this
        try:
            await self._end(timeout_s)
        except TimeoutError:
            self._signal(signal.SIGKILL)
            await self._end(STOP_S_MAX)

    async def kill(self) -> None:
        """End it with SIGKILL, like a crash."""
        self._state = ProcessState.STOPPED
        self._signal(signal.SIGKILL)
        await self._end(STOP_S_MAX)

    def pause(self) -> None:
        """Freeze the process until `resume`; its connections stay open."""
        self._signal(signal.SIGSTOP)
        self._state = ProcessState.PAUSED

    def resume(self) -> None:
        """Continue a paused process. Does nothing if it was killed meanwhile."""
        self._signal(signal.SIGCONT)
        if self._state is ProcessState.PAUSED:
            self._state = ProcessState.SERVING

    async def restart(self, *, wiped: bool = False) -> None:
        """Stop it if it runs, start it, on an empty disk if `wiped`, and wait until it serves.

        Raises:
            StartupError: it does not start.
        """
        await self.stop()
        if wiped:
            self.wipe()
        await self.start()
        await self.ready()

    def reconfigure(self, change: Callable[[NodeConfig], NodeConfig]) -> None:
        """Change the settings for the next start. The id and the data directory cannot change."""
        changed = change(self.config)
        assert changed.node_id == self.config.node_id
        assert changed.data_dir == self.config.data_dir
        self.config = changed
        self._settings = replace(self._settings, node=changed)

    def wipe(self) -> None:
        """Delete its data, like a replaced disk. Settings and log stay.

        Raises:
            StartupError: the data cannot be deleted.
        """
        assert self.pid is None, f"{self.node_id} runs"
        try:
            with suppress(FileNotFoundError):
                shutil.rmtree(self._data_dir)
        except OSError as error:
            raise StartupError(f"cannot empty {self._data_dir}: {error.strerror}") from error

    def _signal(self, number: signal.Signals) -> None:
        if self.pid is not None:
            # Not Process.send_signal, which may reap a process that has just ended. asyncio then
            # reports exit status 255 (CPython issue 87744, fixed in 3.13).
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    async def _end(self, timeout_s: float) -> None:
        if self._process is not None:
            async with asyncio.timeout(timeout_s):
                await self._process.wait()

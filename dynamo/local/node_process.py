"""One node of a local cluster: its process, its settings and its data.

Nodes run with `--stop-on-eof`: they end when the pipe to their standard input closes, so a killed
parent leaves no processes behind.
"""

import asyncio
import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from dynamo.client.client import Client
from dynamo.core.ids import NodeId
from dynamo.core.users.passwords import LOCAL_ADMIN
from dynamo.credentials import NO_LOGIN, CredentialOptions
from dynamo.errors import DynamoError, StartupError
from dynamo.local.admin_login import local_url
from dynamo.local.discovery import node_url
from dynamo.local.server_process import READY_S_MAX, STOP_S_MAX, ProcessState, ServerProcess
from dynamo.process.installation import dynamo_command
from dynamo.settings.schema import NodeConfig
from dynamo.settings.toml_files import Settings, write
from dynamo.settings.variables import without_setting_variables

__all__ = ["COMMAND", "READY_S_MAX", "STOP_S_MAX", "NodeProcess", "ProcessState"]

COMMAND: Final = dynamo_command()
"""The command that runs a node, followed by `serve --config FILE`."""

_PING_S_MAX: Final = 10.0  # on a crowded machine, a node that serves may need seconds

# Hides the system's root certificates, which nodes do not use. aiohttp would load them on import,
# which takes an eighth of a node's startup time.
_ENVIRONMENT: Final = {"SSL_CERT_FILE": os.devnull}


class NodeProcess(ServerProcess):
    """One node of a local cluster, running or not.

    Attributes:
        config: its settings; changes apply from the next start on.
        settings_path: its settings file.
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
        super().__init__(settings.node.node_id, directory / "log")
        self.config = settings.node
        self.settings_path = directory / "node.toml"
        self._settings = settings
        self._lock_fd = lock_fd
        self._command = tuple(command)

    @property
    def node_id(self) -> NodeId:
        """The node's id."""
        return self.config.node_id

    @property
    def settings(self) -> Settings:
        """The settings of the node and of its cluster."""
        return self._settings

    @property
    def url(self) -> str:
        """The node's URL."""
        return node_url(self.config)

    def client(self, timeout_s: float, *, as_admin: bool = False) -> Client:
        """A client with full access to the node, valid until the node's next start.

        With `as_admin` it logs in even while logins are off, which changes of users and regions
        require.

        Raises:
            ConfigError: logins are on, and the node has not written the `local-admin` login yet.
        """
        login: CredentialOptions = NO_LOGIN
        if as_admin or self.config.logins != "off":
            login = {"login_file": self._data_dir / LOCAL_ADMIN}
        return Client([local_url(self.config)], timeout_s=timeout_s, **login)

    @property
    def _data_dir(self) -> Path:
        return self.settings_path.parent / self.config.data_dir

    async def _spawn(self, log_fd: int) -> asyncio.subprocess.Process:
        write(self._settings, self.settings_path)
        return await asyncio.create_subprocess_exec(
            *self._command,
            *("serve", "--config", str(self.settings_path), "--stop-on-eof"),
            stdin=asyncio.subprocess.PIPE,
            stdout=log_fd,
            stderr=asyncio.subprocess.STDOUT,
            env=without_setting_variables(os.environ) | _ENVIRONMENT,
            pass_fds=(self._lock_fd,),
            start_new_session=True,  # Ctrl-C on a terminal must reach only the parent
        )

    async def _answers(self) -> bool:
        async with Client([local_url(self.config)], timeout_s=_PING_S_MAX, **NO_LOGIN) as client:
            with suppress(DynamoError):
                await client.ping()
                return True
        return False

    async def restart(self, *, wiped: bool = False) -> None:
        """Restart the node, and wait until it serves. With `wiped`, delete its data first.

        Raises:
            StartupError: it does not start.
        """
        await self.stop()
        if wiped:
            self.wipe()
        await self.start()
        await self.wait_until_ready()

    def reconfigure(self, change: Callable[[NodeConfig], NodeConfig]) -> None:
        """Change the settings for the next start. The id and the data directory cannot change."""
        changed = change(self.config)
        assert changed.node_id == self.config.node_id
        assert changed.data_dir == self.config.data_dir
        self.config = changed
        self._settings = replace(self._settings, node=changed)

    def wipe(self) -> None:
        """Delete the node's data, like a replaced disk. Settings and log stay.

        Raises:
            StartupError: the data cannot be deleted.
        """
        assert self.pid is None, f"{self.node_id} is still running"
        try:
            with suppress(FileNotFoundError):
                shutil.rmtree(self._data_dir)
        except OSError as error:
            raise StartupError(f"cannot empty {self._data_dir}: {error.strerror}") from error

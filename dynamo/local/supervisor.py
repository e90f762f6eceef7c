"""Runs a node for each core of a machine, and restarts those that exit (`processes.py`).

Each node is a separate `dynamo serve` process that reads the same settings. They write to the
supervisor's standard error, and exit when the supervisor does, even if it is killed.
"""

import asyncio
import logging
import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.support.backoff import next_backoff_s
from dynamo.errors import NodeRemoved, StartupError
from dynamo.local.processes import REMOVED_STATUS, configs_of_processes
from dynamo.local.startup_checks import check_startup
from dynamo.process.installation import dynamo_command
from dynamo.process.logs import log_to_stderr
from dynamo.process.missing_streams import open_missing_streams
from dynamo.process.signals import STOP_SIGNALS, install_signal_handlers
from dynamo.process.standard_streams import (
    call_at_end_of_input,
    install_background_writers,
    print_line,
)
from dynamo.settings.schema import NodeConfig

log = logging.getLogger(__name__)

PAUSE_S_MIN: Final = 0.5
PAUSE_S_MAX: Final = 30.0
"""The longest delay before a restart.

The delay doubles with each restart, and is reset once a process has run for twice this long.
"""

STOP_S_MAX: Final = 20.0
"""A process that has not exited this long after SIGTERM is killed."""


def supervise(path: Path, processes: int, *, stop_on_eof: bool) -> None:
    """Run the nodes until one of `STOP_SIGNALS` comes, or all have left their cluster.

    Raises:
        ConfigError: a setting or a certificate is wrong.
        StartupError: the nodes cannot start.
    """
    open_missing_streams()
    # Check all nodes before starting any, so that no machine joins with only some of its nodes.
    settings, _ = check_startup(path, os.environ, processes=processes)
    configs = configs_of_processes(settings.node, processes)
    install_background_writers()
    log_to_stderr(settings.node.node_id, settings.node.log_level, settings.node.log_format)
    install_signal_handlers()
    command = (*dynamo_command(), "serve", f"--config={path}")
    asyncio.run(_run(configs, (*command, f"--processes={processes}"), stop_on_eof=stop_on_eof))


async def _run(configs: Sequence[NodeConfig], command: Sequence[str], *, stop_on_eof: bool) -> None:
    supervisor = Supervisor(
        {
            process_config.node_id: (*command, f"--process={i + 1}")
            for i, process_config in enumerate(configs)
        }
    )
    for number in STOP_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(number, supervisor.stop)
    if stop_on_eof:
        call_at_end_of_input(supervisor.stop)
    await supervisor.run()


def next_restart_delay_s(pause_s: float, ran_s: float) -> float:
    """The next restart delay, given the previous delay and how long the process ran."""
    return next_backoff_s(0 if ran_s >= 2 * PAUSE_S_MAX else pause_s, PAUSE_S_MIN, PAUSE_S_MAX)


class Supervisor:
    """Keeps a process running for each node, and restarts it if it exits.

    A process counts as started once it prints a line to its standard output.
    """

    def __init__(self, commands: Mapping[NodeId, Sequence[str]]) -> None:
        self._commands = commands
        self._stopping = asyncio.Event()
        self._has_served = False
        self._untried_nodes = set(commands)
        self._removed_nodes: set[NodeId] = set()

    def stop(self) -> None:
        """Let `run` stop all processes, and return."""
        self._stopping.set()

    async def run(self) -> None:
        """Returns when all processes have exited: after `stop`, or because their nodes have left.

        Raises:
            NodeRemoved: every node had already left its cluster.
            StartupError: every process exited before any served, so they have a common problem.
        """
        async with asyncio.TaskGroup() as group:
            for node in self._commands:
                group.create_task(self._keep_running(node))
        if self._all_failed_to_start:
            if self._removed_nodes == self._commands.keys():
                raise NodeRemoved(
                    "all processes failed to start, because their nodes have left the cluster"
                )
            raise StartupError("all processes failed to start; see the errors above")

    async def _keep_running(self, node: NodeId) -> None:
        clock_s = asyncio.get_running_loop().time
        pause_s = 0.0
        while not self._stopping.is_set():
            started_s = clock_s()
            try:
                status = await self._run_once(self._commands[node])
            except OSError as error:
                log.error(
                    "failed to spawn node process", extra={"member": node, "reason": str(error)}
                )
                status = None
            if self._stopping.is_set():
                return
            self._untried_nodes.discard(node)
            if self._all_failed_to_start:
                self.stop()
            if status == REMOVED_STATUS:
                self._removed_nodes.add(node)
                log.warning("node left the cluster; not restarting it", extra={"member": node})
                return
            if not self._stopping.is_set():
                pause_s = next_restart_delay_s(pause_s, clock_s() - started_s)
                log_fields = {"member": node, "status": status, "pause_s": pause_s}
                log.error("node process exited; restarting it", extra=log_fields)
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._stopping.wait()

    @property
    def _all_failed_to_start(self) -> bool:
        return not (self._untried_nodes or self._has_served)

    async def _run_once(self, command: Sequence[str]) -> int:
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,  # Ctrl-C on a terminal must reach only the supervisor
        )
        assert process.stdout is not None
        async with asyncio.TaskGroup() as group:
            stopper = group.create_task(self._end_on_stop(process))
            async for line in process.stdout:
                self._has_served = True
                print_line(line.decode(errors="replace").rstrip())
            status = await process.wait()
            stopper.cancel()
        return status

    async def _end_on_stop(self, process: asyncio.subprocess.Process) -> None:
        await self._stopping.wait()
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGTERM)
            os.kill(process.pid, signal.SIGCONT)  # a paused process gets SIGTERM only after this
            await asyncio.sleep(STOP_S_MAX)
            log.error("node process did not stop in time; killing it", extra={"pid": process.pid})
            os.kill(process.pid, signal.SIGKILL)

"""Manipulates a node's files from outside: size limits, snapshots, and watching for writes."""

import asyncio
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from chaos.clusters.local.modules import module_command
from chaos.clusters.real import faulty_disk
from chaos.system.processes import limit_file_size
from dynamo.local.node_process import NodeProcess, ProcessState

NODE_COMMAND: Final = module_command(faulty_disk.__name__)
"""The command that runs a node whose disk `set_disk_faults` can break."""

_LOG_ROOM_BYTES: Final = 2**16
"""Room for a few more log lines, since the limit on file sizes also applies to the node's log."""

_POLL_S: Final = 0.001


def data_dir(process: NodeProcess) -> Path:
    """The node's data directory."""
    return process.settings_path.parent / process.config.data_dir


def set_disk_faults(process: NodeProcess, *, is_full: bool, delay_ms: int = 0) -> None:
    """Set or clear the disk faults of a running node.

    Nodes that the lab starts by default run under `faulty_disk.py`, which applies the faults. For
    nodes started by `--node-command`, a full disk is imitated by a limit on the size of their
    files. That needs Linux, and the first kilobytes of each file stay writable.
    """
    path = process.settings_path.with_name(faulty_disk.FILE_NAME)
    if path.exists():
        with path.open("r+b") as file:
            file.write(faulty_disk.LAYOUT.pack(is_full, delay_ms))
    elif process.pid is not None:
        limit_bytes = process.log_path.stat().st_size + _LOG_ROOM_BYTES if is_full else None
        limit_file_size(process.pid, limit_bytes)


async def take_snapshot(process: NodeProcess) -> None:
    """Copy the data directory while the node is paused, as a snapshot of its volume would."""
    shutil.rmtree(_snapshot(process), ignore_errors=True)
    is_running = process.state is ProcessState.SERVING
    if is_running:
        process.pause()
    try:
        with suppress(FileNotFoundError):  # it has been wiped
            await asyncio.to_thread(shutil.copytree, data_dir(process), _snapshot(process))
    finally:
        if is_running:
            process.resume()


def restore_snapshot(process: NodeProcess) -> None:
    """Make the snapshot the data directory of a wiped node."""
    with suppress(FileNotFoundError):
        _snapshot(process).rename(data_dir(process))


def _snapshot(process: NodeProcess) -> Path:
    return data_dir(process).with_name("snapshot")


async def wait_for_store_write(process: NodeProcess, within_s: float) -> bool:
    """Wait until the node writes to its store file. Returns False on timeout."""
    store = data_dir(process) / "engine" / "data.mdb"
    before_ns = store.stat().st_mtime_ns
    with suppress(TimeoutError):
        async with asyncio.timeout(within_s):
            while store.stat().st_mtime_ns == before_ns:  # noqa: ASYNC110  another process writes
                await asyncio.sleep(_POLL_S)
            return True
    return False

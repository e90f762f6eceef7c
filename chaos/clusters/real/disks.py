"""What the lab does to a node's files from outside: limits, snapshots, watching the store."""

import asyncio
import resource
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from chaos.errors import SettingError
from dynamo.local.node_process import NodeProcess

_LOG_ROOM_BYTES: Final = 2**16
"""The limit also holds for the file of the node's output, which must still take some lines."""

_POLL_S: Final = 0.001


def data_dir(process: NodeProcess) -> Path:
    """The node's data directory."""
    return process.settings_path.parent / process.config.data_dir


@contextmanager
def refusing(process: NodeProcess) -> Iterator[None]:
    """Inside, writes behind the first kilobytes of a file fail, as if there were no space.

    Raises:
        SettingError: this is not Linux.
    """
    if sys.platform != "linux":
        raise SettingError("the disk of a running node can be made full on Linux only")
    pid, limit = process.pid, resource.RLIMIT_FSIZE
    assert pid is not None
    soft, hard = resource.prlimit(pid, limit)
    resource.prlimit(pid, limit, (process.log_path.stat().st_size + _LOG_ROOM_BYTES, hard))
    try:
        yield
    finally:
        if process.pid == pid:
            resource.prlimit(pid, limit, (soft, hard))


async def take_snapshot(process: NodeProcess) -> None:
    """Copy the data directory while the node is paused, as a snapshot of its volume would."""
    process.pause()
    try:
        await asyncio.to_thread(shutil.copytree, data_dir(process), _snapshot(process))
    finally:
        process.resume()


def restore_snapshot(process: NodeProcess) -> None:
    """Make the snapshot the data directory of a wiped node."""
    _snapshot(process).rename(data_dir(process))


def _snapshot(process: NodeProcess) -> Path:
    return data_dir(process).with_name("snapshot")


async def store_written(process: NodeProcess, within_s: float) -> bool:
    """Wait until the node writes to the file of its store; False if it did not in time."""
    store = data_dir(process) / "engine" / "data.mdb"
    before_ns = store.stat().st_mtime_ns
    with suppress(TimeoutError):
        async with asyncio.timeout(within_s):
            while store.stat().st_mtime_ns == before_ns:  # noqa: ASYNC110  of another process
                await asyncio.sleep(_POLL_S)
            return True
    return False

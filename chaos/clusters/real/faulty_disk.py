"""Runs a node whose disk the lab can break while it runs: `faulty_disk serve --config FILE`.

A node writes its log with `os.pwrite` and `os.pwritev`, and its store in LMDB transactions. All are
wrapped to check a few bytes that the lab sets in a memory-mapped file. A healthy disk therefore
costs no extra system call, and the store itself needs no code for injecting faults. The node
also follows the lab's repair switches (`switch_file.py`).
"""

import errno
import mmap
import os
import struct
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import lmdb

from chaos.clusters.real.switch_file import MappedSwitches, path_for_node

FILE_NAME: Final = "disk-faults"
"""The file in which the lab sets the disk's faults. It is next to the node's settings file."""

LAYOUT: Final = struct.Struct("<?H")
"""Whether the disk is full, and the extra latency of each write in milliseconds."""


class _FaultyEnvironment:
    """An LMDB environment that calls `has_space` before each write transaction."""

    def __init__(self, environment: lmdb.Environment, has_space: Callable[[], bool]) -> None:
        self._environment = environment
        self._has_space = has_space

    def __getattr__(self, name: str) -> object:
        return getattr(self._environment, name)

    def __enter__(self) -> object:
        return self._environment

    def __exit__(self, *_: object) -> None:
        self._environment.close()

    def begin(self, *table: Any, **options: Any) -> object:  # noqa: ANN401  passed on
        if options.get("write") and not self._has_space():
            raise lmdb.MapFullError(os.strerror(errno.ENOSPC))
        return self._environment.begin(*table, **options)


def run_node(arguments: list[str]) -> None:
    """Run the `dynamo` command with these arguments, on a disk that is initially healthy."""
    from dynamo.cli import main

    settings_path = Path(arguments[arguments.index("--config") + 1]).absolute()
    make_switches = partial(MappedSwitches.from_config, path_for_node(settings_path))
    path = settings_path.with_name(FILE_NAME)
    path.write_bytes(bytes(LAYOUT.size))
    with path.open("rb") as file:
        faults = mmap.mmap(file.fileno(), LAYOUT.size, access=mmap.ACCESS_READ)
    open_lmdb = lmdb.open

    def has_space() -> bool:
        is_full, delay_ms = LAYOUT.unpack(faults)
        if delay_ms:
            time.sleep(delay_ms / 1000)
        return not is_full

    def faulty_write(write: Callable[..., int], *arguments: object) -> int:
        if not has_space():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(*arguments)

    def faulty_open(path: str, **options: Any) -> object:  # noqa: ANN401  passed on as they are
        return _FaultyEnvironment(open_lmdb(path, **options), has_space)

    os.pwrite = partial(faulty_write, os.pwrite)
    os.pwritev = partial(faulty_write, os.pwritev)
    lmdb.open = faulty_open  # type: ignore[assignment]
    main(arguments, prog_name="dynamo", obj=make_switches)


if __name__ == "__main__":
    run_node(sys.argv[1:])

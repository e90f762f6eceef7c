"""Checks the limits that the system sets for a node's process, before they cause obscure errors."""

import resource
import threading
from collections.abc import Iterator
from typing import Final

from dynamo.errors import StartupError
from dynamo.net.open_files import FILES_WANTED
from dynamo.settings.schema import MAP_BYTES_MIN_UNLIMITED, MAP_BYTES_UNLIMITED, NodeConfig
from dynamo.system.processes import raise_open_file_limit

FILES_MIN: Final = 32
"""The lowest open-file limit for a node to start. Without peers and clients it uses about 20."""

THREADS_MIN: Final = 12
"""The threads that a node needs: for disk, output, compression, and the event loop's look-ups."""


def require_sufficient_limits(config: NodeConfig) -> None:
    """Check that a node can run within the limits of this process.

    Raises:
        StartupError: it cannot; the text names the limit and how to raise it.
    """
    if (files := raise_open_file_limit(FILES_WANTED)) < FILES_MIN:
        raise StartupError(
            f"the open file limit of {files} is too low; raise it to {FILES_WANTED} (ulimit -n,"
            " LimitNOFILE in systemd)"
        )
    is_unlimited = config.map_bytes_max == MAP_BYTES_UNLIMITED
    map_bytes = MAP_BYTES_MIN_UNLIMITED if is_unlimited else config.map_bytes_max
    if (space_bytes := _limit_if_below(resource.RLIMIT_AS, map_bytes + 1)) is not None:
        raise StartupError(
            f"the address space limit of {space_bytes} bytes is too low for the store's memory map"
            f" of {map_bytes} bytes; lower [node] map_bytes_max, or raise the limit (ulimit -v,"
            " LimitAS in systemd)"
        )
    if not _can_start(THREADS_MIN):
        raise StartupError(
            f"cannot start {THREADS_MIN} threads; raise the thread limit (ulimit -u, TasksMax in"
            " systemd, --pids-limit in Docker), or allow more memory for thread stacks (ulimit -v,"
            " -d)"
        )


def limit_warnings(config: NodeConfig) -> Iterator[str]:
    """A sentence for each limit that a node may reach later."""
    if (file_bytes := _limit_if_below(resource.RLIMIT_FSIZE, config.map_bytes_max)) is not None:
        yield (
            f"the file size limit is {file_bytes} bytes, so the store will be full before it"
            " reaches [node] map_bytes_max; raise the limit (ulimit -f, LimitFSIZE in systemd)"
        )


def _limit_if_below(kind: int, wanted: int) -> int | None:
    """The soft limit of the resource `kind` if it is below `wanted`; else None."""
    soft, _ = resource.getrlimit(kind)
    return soft if soft != resource.RLIM_INFINITY and soft < wanted else None


def _can_start(count: int) -> bool:
    """Whether `count` threads can start.

    It really starts them. Reading the limit would not tell, since other processes may share it.
    """
    done = threading.Event()
    started = []
    try:
        for _ in range(count):
            thread = threading.Thread(target=done.wait)
            thread.start()
            started.append(thread)
    except RuntimeError:
        return False
    finally:
        done.set()
        for thread in started:
            thread.join()
    return True

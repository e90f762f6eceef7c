"""Uses /proc to list an application's processes and check whether any thread is runnable."""

import os
import signal
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

_BUSY_STATES: Final = b"RD"
"""The /proc states of a thread that is running, or is waiting for a core or for the disk."""


def list_children(pid: int) -> list[int]:
    """The processes that this process's threads have started or adopted."""
    return [int(one) for task in _list_tasks(pid) for one in _read(f"{task}/children").split()]


def walk_processes(roots: Iterable[int]) -> Iterator[int]:
    """These processes and their descendants."""
    for pid in roots:
        children = list_children(pid)
        yield pid
        yield from walk_processes(children)


def kill_processes(roots: Iterable[int]) -> None:
    """Send SIGKILL to these processes and their descendants."""
    for pid in [*walk_processes(roots)]:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)


def are_all_threads_waiting(root: int) -> bool:
    """Whether all threads of `root` and its descendants are blocked, ignoring this process.

    The threads are inspected one at a time, and one may wake another in the meantime. They are
    therefore inspected twice, and none may have run in between.
    """
    before = _read_run_times(root)
    return before is not None and before == _read_run_times(root)


def _read_run_times(root: int) -> list[bytes] | None:
    """For each thread, how long and how often it has run. None if one is busy."""
    found = []
    for pid in walk_processes([root]):
        if pid == os.getpid():
            continue
        for task in _list_tasks(pid):
            state = _read(f"{task}/stat").rpartition(b") ")[2][:1]
            if state and state in _BUSY_STATES:
                return None
            found.append(_read(f"{task}/schedstat"))
    return found


def _list_tasks(pid: int) -> list[str]:
    with suppress(OSError):
        return [f"/proc/{pid}/task/{task}" for task in os.listdir(f"/proc/{pid}/task")]
    return []


def _read(path: str) -> bytes:
    """The content of a thread's file in /proc; empty if the thread has ended."""
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        return file.read()
    return b""

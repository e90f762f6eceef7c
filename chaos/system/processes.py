"""Inspects, limits and kills other processes and their descendants."""

import ctypes
import fcntl
import os
import resource
import select
import signal
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from chaos.system.inspectors import choose_inspector

_PR_SET_CHILD_SUBREAPER: Final = 36  # sys/prctl.h

_WATCHDOG_SCRIPT: Final = "exec 3<&0; (read _ <&3; kill -9 0) >&- 2>&- &"
"""Leaves a background process that kills its process group at the end of standard input."""


def list_children(pid: int) -> list[int]:
    """The processes that this process's threads have started or adopted."""
    return choose_inspector().list_children(pid)


def walk_processes(roots: Iterable[int]) -> Iterator[int]:
    """These processes and their descendants."""
    for pid in roots:
        children = list_children(pid)
        yield pid
        yield from walk_processes(children)


def kill_processes(roots: Iterable[int]) -> None:
    """Send SIGKILL to these processes and their descendants."""
    for pid in list(walk_processes(roots)):
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)


def are_all_threads_waiting(root: int) -> bool:
    """Whether all threads of `root` and its descendants are blocked, ignoring this process.

    The threads are inspected one at a time, and one may wake another in the meantime. They are
    therefore inspected twice, and none may have run in between.
    """
    inspector = choose_inspector()
    if (before := inspector.read_activity(root)) is None:
        return False
    if inspector.settle_s:
        select.select([], [], [], inspector.settle_s)  # the simulation replaces `time.sleep`
    return before == inspector.read_activity(root)


def lead_mortal_session(lifeline: int) -> None:
    """Start a new session, whose process group is killed when the pipe `lifeline` is closed.

    On Linux the kernel does the killing, and this process also adopts its orphaned descendants.
    """
    os.setsid()
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1)
        fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    else:
        # The watchdog is a grandchild, so that an application that waits for its children does not
        # wait for it.
        as_stdin = [(os.POSIX_SPAWN_DUP2, lifeline, 0)]
        shell = os.posix_spawn("/bin/sh", ["sh", "-c", _WATCHDOG_SCRIPT], {}, file_actions=as_stdin)
        with suppress(ChildProcessError):  # a SIGCHLD handler has already reaped it
            os.waitpid(shell, 0)


def count_open_files(pid: int) -> int | None:
    """The number of open descriptors; None without /proc, or if the process has ended."""
    try:
        return len(os.listdir(f"/proc/{pid}/fd"))
    except OSError:
        return None


def limit_file_size(pid: int, limit_bytes: int | None) -> None:
    """Limit the size of a running process's files; None restores the limit. Only Linux can."""
    if sys.platform == "linux":
        soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        limits = (soft if limit_bytes is None else limit_bytes, hard)
        with suppress(ProcessLookupError):
            resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)

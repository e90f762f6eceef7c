"""Reads the children of a process and the activity of its threads from the operating system.

psutil cannot replace this: on macOS it reports every process as running.
"""

import ctypes
import os
import struct
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Hashable
from contextlib import suppress
from functools import cache
from typing import Final, Protocol

from chaos.errors import ClusterError


class ProcessInspector(Protocol):
    """One system's way to inspect processes. A process that has exited is idle and childless.

    Attributes:
        settle_s: how long the activity must stay the same before a process counts as idle.
    """

    settle_s: float

    def list_children(self, pid: int) -> list[int]:
        """The processes that this process has started or adopted."""

    def read_activity(self, root: int) -> Hashable | None:
        """A value that changes whenever `root` or a descendant runs; None if one is runnable.

        The calling process is ignored.
        """


class _TreeInspector(ABC):
    """Combines the activity of single processes into that of a process tree."""

    @abstractmethod
    def list_children(self, pid: int) -> list[int]: ...

    def read_activity(self, root: int) -> Hashable | None:
        found = []
        pids = [root]
        for pid in pids:
            pids += self.list_children(pid)
            if pid != os.getpid():
                if (activity := self._read_own_activity(pid)) is None:
                    return None
                found.append(activity)
        return tuple(found)

    @abstractmethod
    def _read_own_activity(self, pid: int) -> Hashable | None: ...


class ProcfsInspector(_TreeInspector):
    """Linux: reads /proc."""

    settle_s = 0.0

    _BUSY_STATES: Final = (b"R", b"D")  # running, or waiting for a core or for the disk

    def list_children(self, pid: int) -> list[int]:
        tasks = self._list_tasks(pid)
        return [int(child) for task in tasks for child in self._read(f"{task}/children").split()]

    def _read_own_activity(self, pid: int) -> Hashable | None:
        run_times = []
        for task in self._list_tasks(pid):
            if self._read(f"{task}/stat").rpartition(b") ")[2][:1] in self._BUSY_STATES:
                return None
            run_times.append(self._read(f"{task}/schedstat"))
        return tuple(run_times)

    @staticmethod
    def _list_tasks(pid: int) -> list[str]:
        with suppress(OSError):
            return [f"/proc/{pid}/task/{task}" for task in os.listdir(f"/proc/{pid}/task")]
        return []

    @staticmethod
    def _read(path: str) -> bytes:
        """The content of a thread's file in /proc; empty if the thread has ended."""
        with suppress(OSError), open(path, "rb", buffering=0) as file:
            return file.read()
        return b""


class LibprocInspector(_TreeInspector):
    """macOS: calls libproc, which is part of the C library."""

    settle_s = 0.001  # a kernel thread delivers loopback packets, after `send` has returned

    _PROC_PIDTASKINFO: Final = 4
    _TASK_INFO: Final = struct.Struct("=80xi4xi4x")  # pti_csw, pti_numrunning of sys/proc_info.h
    _CHILDREN_MAX: Final = 4096

    def __init__(self, library: ctypes.CDLL) -> None:
        """Raises `AttributeError` if the library does not have libproc's functions."""
        self._list_child_pids = library.proc_listchildpids
        self._read_info = library.proc_pidinfo

    def sees_own_thread_running(self) -> bool:
        """Whether libproc's results are plausible, and so have the expected layout."""
        return self._read_own_activity(os.getpid()) is None

    def list_children(self, pid: int) -> list[int]:
        pids = (ctypes.c_int * self._CHILDREN_MAX)()
        count = self._list_child_pids(pid, pids, ctypes.sizeof(pids))
        return [child for child in pids[: max(count, 0)] if child]

    def _read_own_activity(self, pid: int) -> Hashable | None:
        info = ctypes.create_string_buffer(self._TASK_INFO.size)  # stays zero if the process exited
        self._read_info(pid, self._PROC_PIDTASKINFO, ctypes.c_uint64(0), info, len(info))
        context_switches, runnable_threads = self._TASK_INFO.unpack(info.raw)
        return None if runnable_threads else int(context_switches)


class PsInspector:
    """Any other Unix: lists children with `ps`, and assumes that a short wait makes them idle."""

    settle_s = 0.005

    _TIMEOUT_S: Final = 60

    def list_children(self, pid: int) -> list[int]:
        command = ["ps", "-A", "-o", "pid=", "-o", "ppid="]
        try:
            with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as ps:
                try:
                    table = ps.communicate(timeout=self._TIMEOUT_S)[0]
                finally:
                    ps.kill()
        except (OSError, subprocess.TimeoutExpired) as error:
            raise ClusterError(
                f"cannot list processes: {error}; the fault search needs /proc or the `ps` command"
            ) from error
        rows = (map(int, line.split()) for line in table.splitlines())
        return [child for child, parent in rows if parent == pid and child != ps.pid]

    def read_activity(self, root: int) -> Hashable | None:
        return ()


@cache
def choose_inspector() -> ProcessInspector:
    """The most precise inspector that works on this system."""
    if sys.platform == "linux":
        return ProcfsInspector()
    with suppress(AttributeError):
        if (libproc := LibprocInspector(ctypes.CDLL(None))).sees_own_thread_running():
            return libproc
    return PsInspector()

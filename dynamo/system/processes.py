"""The CPU time, memory, limits and lifetime of processes.

On Linux, measurements are read from /proc (`man proc`), so nodes do not need to import psutil.
On macOS, they are read through psutil.
"""

import ctypes
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from dynamo.system.degradation import warn_once

if sys.platform != "win32":
    import resource

_PROC: Final = Path("/proc")
_PR_SET_PDEATHSIG: Final = 1  # sys/prctl.h

_WATCHDOG_SCRIPT: Final = (
    '(while kill -0 "$1"; do kill -0 "$2" || { kill -s "$3" "$1"; exit; }; sleep 1; done)'
    " </dev/null >/dev/null 2>&1 &"
)
"""Leaves a background process that sends signal $3 to process $1 once process $2 has exited."""

_WATCHDOG_START_S_MAX: Final = 10.0

_MAY_OUTLIVE_PARENT: Final = "cannot watch the parent process, so a paused node may outlive it"


class ResidentMemory(NamedTuple):
    """A process's resident memory, and the part of it that maps files (0 if that is unknown)."""

    total_bytes: int
    shared_bytes: int


def parse_proc_stat_cpu_s(text: str, ticks_per_s: int) -> float:
    """The CPU seconds (user and system, all threads) in a line of `/proc/PID/stat`.

    Raises:
        ValueError: not such a line.
    """
    # The process name is in parentheses and may contain spaces and parentheses itself.
    fields = text.rpartition(")")[2].split()
    if len(fields) < 13:
        raise ValueError(f"not a process's stat line: {text[:80]!r}")
    user = int(fields[11])
    system = int(fields[12])
    return (user + system) / ticks_per_s


def read_cpu_s(pid: int) -> float | None:
    """The CPU seconds that a process has used; None if it has ended or cannot be inspected."""
    with suppress(OSError, ImportError):
        if sys.platform == "linux":
            stat = (_PROC / f"{pid}/stat").read_text()
            return parse_proc_stat_cpu_s(stat, os.sysconf("SC_CLK_TCK"))
        elif sys.platform == "darwin":
            import psutil

            with suppress(psutil.Error):
                times = psutil.Process(pid).cpu_times()
                return float(times.user + times.system)
    return None


def read_resident_memory(pid: int | None = None) -> ResidentMemory | None:
    """The memory of a process, by default this one; None if it has ended or cannot be inspected."""
    with suppress(OSError, ImportError, ValueError):
        if sys.platform == "linux":
            _, resident, shared, *_ = map(
                int, (_PROC / f"{pid or 'self'}/statm").read_bytes().split()
            )
            page_bytes = os.sysconf("SC_PAGE_SIZE")
            return ResidentMemory(resident * page_bytes, shared * page_bytes)
        elif sys.platform == "darwin":
            import psutil

            with suppress(psutil.Error):
                return ResidentMemory(psutil.Process(pid).memory_info().rss, 0)
    return None


def read_machine_memory() -> tuple[int, int]:
    """The machine's total and free memory in bytes; (0, 0) if the system does not report them."""
    with suppress(OSError, ImportError, ValueError):
        if sys.platform == "linux":
            total, free = (
                max(os.sysconf(name), 0) for name in ("SC_PHYS_PAGES", "SC_AVPHYS_PAGES")
            )
            page_bytes = os.sysconf("SC_PAGE_SIZE")
            return total * page_bytes, free * page_bytes
        elif sys.platform == "darwin":
            import psutil

            memory = psutil.virtual_memory()
            return memory.total, memory.free
    return 0, 0


def count_available_cores(quota_file: Path = Path("/sys/fs/cgroup/cpu.max")) -> int:
    """The whole cores that this process may use, given its affinity and its container's quota."""
    cores = os.cpu_count() or 1
    if hasattr(os, "sched_getaffinity"):
        cores = len(os.sched_getaffinity(0))
    with suppress(OSError, ValueError):  # without a quota, the file is missing or says "max"
        quota_us, period_us = map(int, quota_file.read_bytes().split())
        cores = min(cores, quota_us // period_us)
    return max(cores, 1)


def count_major_faults(*, of_thread: bool = False) -> int:
    """How often this process has waited for the disk to supply a page.

    With `of_thread`, only the calling thread counts. Only Linux makes that distinction.
    """
    if sys.platform == "win32":
        return 0
    else:
        who = resource.RUSAGE_SELF
        if sys.platform == "linux" and of_thread:
            who = resource.RUSAGE_THREAD
        return resource.getrusage(who).ru_majflt


def count_blocks_read() -> int:
    """The blocks that the calling thread has read from disks. Outside Linux, all threads count."""
    if sys.platform == "win32":
        return 0
    else:
        who = resource.RUSAGE_SELF
        if sys.platform == "linux":
            who = resource.RUSAGE_THREAD
        return resource.getrusage(who).ru_inblock


def raise_open_file_limit(wanted: int) -> int:
    """Raise the limit of open files to `wanted` if possible. Returns the number allowed.

    The soft limit is often only 1,024, or 256 on macOS, for the sake of old programs. A process may
    raise it to the hard limit.
    """
    if sys.platform == "win32":
        return wanted
    else:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if soft == resource.RLIM_INFINITY or soft >= wanted:
            return wanted
        raised = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
        except (ValueError, OSError):  # some systems have a further limit
            return soft
        return raised


def signal_when_parent_dies(number: signal.Signals) -> None:
    """Have this process signalled when its parent dies, even if it is stopped at that time.

    On Linux the kernel does this. Elsewhere a shell checks once a second.
    """
    if sys.platform == "linux":
        prctl = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)
        if prctl is None:
            warn_once(_MAY_OUTLIVE_PARENT, "the C library has no prctl", "use glibc or musl")
        elif prctl(_PR_SET_PDEATHSIG, number) != 0:
            warn_once(_MAY_OUTLIVE_PARENT, os.strerror(ctypes.get_errno()), "allow prctl")
    else:
        arguments = str(os.getpid()), str(os.getppid()), number.name.removeprefix("SIG")
        try:
            subprocess.run(
                ["/bin/sh", "-c", _WATCHDOG_SCRIPT, "sh", *arguments],
                start_new_session=True,
                timeout=_WATCHDOG_START_S_MAX,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            warn_once(_MAY_OUTLIVE_PARENT, error, "let the node run /bin/sh")

"""CPU time and memory of processes, read from /proc (`man proc`)."""

import os
from collections.abc import Sequence
from pathlib import Path

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def parse_proc_stat_cpu_s(text: str, ticks_per_s: int) -> float:
    """The CPU seconds (user and system, all threads) in a line of `/proc/PID/stat`.

    Raises:
        ValueError: not such a line.
    """
    # The process name is in parentheses and may contain spaces and parentheses itself.
    fields = text.rpartition(")")[2].split()
    if len(fields) < 13:
        raise ValueError(f"not a process's stat line: {text[:80]!r}")
    user, system = int(fields[11]), int(fields[12])
    return (user + system) / ticks_per_s


def cpu_s(pids: Sequence[int]) -> float | None:
    """The CPU seconds that these processes have used together; None if one has ended."""
    try:
        return sum(
            parse_proc_stat_cpu_s(Path(f"/proc/{pid}/stat").read_text(), _TICKS_PER_S)
            for pid in pids
        )
    except OSError:
        return None


def rss_bytes(pid: int) -> int | None:
    """The resident memory of a process, including mapped files; None if it has ended."""
    try:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * _PAGE_BYTES
    except (OSError, IndexError):
        return None

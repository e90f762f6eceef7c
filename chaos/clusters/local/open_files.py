"""Counts a process's open files and sockets, on systems that report them."""

from pathlib import Path


def count_open_files(pid: int) -> int | None:
    """The number of open descriptors; None without /proc, or if the process has ended."""
    try:
        return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return None

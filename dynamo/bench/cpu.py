"""The CPU time and memory of the node processes under test."""

from collections.abc import Sequence

from dynamo.system.processes import read_cpu_s, read_resident_memory


def cpu_s(pids: Sequence[int]) -> float | None:
    """The CPU seconds that these processes have used together; None if one has ended."""
    total_s = 0.0
    for pid in pids:
        if (used_s := read_cpu_s(pid)) is None:
            return None
        total_s += used_s
    return total_s


def rss_bytes(pid: int) -> int | None:
    """The resident memory of a process, including mapped files; None if it has ended."""
    memory = read_resident_memory(pid)
    return memory.total_bytes if memory else None

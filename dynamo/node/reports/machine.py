"""Metrics of the process and its machine for `/stats`, with Riak's names and units.

Erlang's runtime counts memory by purpose. Here all of it counts as that of the system. A metric
that the operating system does not give is 0.
"""

import asyncio
import os
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.system.processes import count_available_cores, read_machine_memory, read_resident_memory

_LOAD_UNIT: Final = 256

MachineStats = dict[str, int | list[dict[str, int | str]]]


def machine_metrics(data_dir: Path) -> MachineStats:
    """Load, memory and disk now.

    Args:
        data_dir: a directory on the disk.
    """
    own_bytes = resident_bytes()
    load = _load_averages()
    memory_bytes, free_bytes = read_machine_memory()
    return {
        "cpu_avg1": load[0],
        "cpu_avg5": load[1],
        "cpu_avg15": load[2],
        "memory_code": 0,
        "memory_ets": 0,
        "memory_processes": 0,
        "memory_system": own_bytes,
        "memory_total": own_bytes,
        "mem_total": memory_bytes,
        "mem_allocated": max(memory_bytes - free_bytes, 0),
        "disk": _disk_usage(data_dir),
        "sys_process_count": threading.active_count(),
    }


def process_metrics() -> list[Metric]:
    """Metrics of memory, tasks and CPU time since this call. Simulations omit them."""
    before_s = time.process_time()
    return [
        CounterMetric(
            "cpu_seconds", "CPU time of the process", lambda: time.process_time() - before_s
        ),
        Gauge("available_cores", "CPU cores that the process may use", count_available_cores),
        Gauge(
            "memory_own_bytes",
            "resident memory of the process, without the cached pages of files",
            _own_bytes,
        ),
        Gauge(
            "event_loop_tasks",
            "unfinished asyncio tasks of the process, for requests and background jobs",
            lambda: len(asyncio.all_tasks()),
        ),
    ]


def resident_bytes() -> int:
    """The memory that this process takes."""
    memory = read_resident_memory()
    return memory.total_bytes if memory else 0


def _own_bytes() -> int:
    memory = read_resident_memory()
    return memory.total_bytes - memory.shared_bytes if memory else 0


def _load_averages() -> list[int]:
    """The load of 1, 5 and 15 minutes; 256 is one processor that is always busy."""
    with suppress(OSError):
        return [round(load * _LOAD_UNIT) for load in os.getloadavg()]
    return [0, 0, 0]


def _disk_usage(data_dir: Path) -> list[dict[str, int | str]]:
    """The disk's size in KiB, and its use in percent."""
    with suppress(OSError):
        found = os.statvfs(data_dir)
        if found.f_blocks:
            used = found.f_blocks - found.f_bfree
            return [
                {
                    "id": str(data_dir),
                    "size": found.f_blocks * found.f_frsize // 1024,
                    "used": round(100 * used / (used + found.f_bavail)) if used else 0,
                }
            ]
    return []

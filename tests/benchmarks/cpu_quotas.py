"""Limits the CPU time of processes with Linux control groups, which requires root."""

import os
from contextlib import ExitStack, contextmanager
from math import ceil
from pathlib import Path

PERIOD_US = 10_000
QUOTA_US_MIN = 1_000  # the kernel rejects less


@contextmanager
def cpu_quotas(pids, cores):
    """Give each process at most `cores` cores, as if it ran on a slow machine of its own."""
    root = Path("/sys/fs/cgroup")
    quota_us = max(ceil(cores * PERIOD_US), QUOTA_US_MIN)
    period_us = round(quota_us / cores)
    if (root / "cgroup.controllers").exists():
        limits = {"cpu.max": f"{quota_us} {period_us}"}
    else:
        root, limits = root / "cpu", {"cpu.cfs_period_us": period_us, "cpu.cfs_quota_us": quota_us}
    if not os.access(root, os.W_OK):
        raise SystemExit(f"cannot create control groups in {root}; run as root on Linux")
    with ExitStack() as groups:
        for pid in pids:
            (group := root / f"dynamo-benchmark-{pid}").mkdir()
            groups.callback(_remove, group)
            for name, value in {**limits, "cgroup.procs": pid}.items():
                (group / name).write_text(str(value))
        yield


def _remove(group):
    for pid in (group / "cgroup.procs").read_text().split():
        (group.parent / "cgroup.procs").write_text(pid)
    group.rmdir()

"""Limits the memory of processes with Linux control groups (version 1), as a container does."""

import atexit
import os
from contextlib import contextmanager


@contextmanager
def memory_limit(parent, node, bytes_max):
    """Put the processes that start inside this block in the control group of `node`.

    `parent` is the writable memory control group of the current process, or None for no limit. The
    limit includes the page cache.
    """
    if parent is None:
        yield
        return
    group = parent / f"dynamo-{os.getpid()}-{node.url.rpartition(':')[2]}"
    if not group.exists():
        group.mkdir()
        atexit.register(group.rmdir)
    (group / "memory.limit_in_bytes").write_text(str(bytes_max))
    (group / "cgroup.procs").write_text(str(os.getpid()))
    try:
        yield
    finally:
        (parent / "cgroup.procs").write_text(str(os.getpid()))

"""Makes glibc's allocator reuse the memory of large values.

By default, each thread has its own heap, and every disk thread keeps the large blocks that it once
used. One heap needs far less memory, and threads rarely contend for it because of the GIL.
Returning each large block to the system instead would triple the kernel's time for large writes.
"""

import ctypes
import os
import sys
from typing import Final

_OPTIONS: Final = {
    # The environment variable that takes precedence: the `mallopt` parameter and its value.
    "MALLOC_ARENA_MAX": (-8, 1),
    "MALLOC_MMAP_THRESHOLD_": (-3, 32 * 2**20),
    "MALLOC_TRIM_THRESHOLD_": (-1, 64 * 2**20),
}


def share_heap_between_threads() -> None:
    """Configure the allocator, before any thread starts. Other C libraries are left alone."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is None:
        return
    for variable, (parameter, value) in _OPTIONS.items():
        if variable not in os.environ:
            mallopt(parameter, value)

"""Makes glibc's allocator reuse the memory of large values.

By default, each thread has its own heap, and every disk thread keeps the large blocks that it once
used. One heap needs far less memory, and threads rarely contend for it because of the GIL.
Returning each large block to the system instead would triple the kernel's time for large writes.
"""

import ctypes
import os
import sys
from collections.abc import Mapping
from typing import Final, NamedTuple


class AllocatorOption(NamedTuple):
    """A `mallopt` parameter and its value, with the two names by which a user can override it."""

    parameter: int
    value: int
    variable: str
    tunable: str


_OPTIONS: Final = (
    AllocatorOption(-8, 1, "MALLOC_ARENA_MAX", "glibc.malloc.arena_max"),
    AllocatorOption(-3, 32 * 2**20, "MALLOC_MMAP_THRESHOLD_", "glibc.malloc.mmap_threshold"),
    AllocatorOption(-1, 64 * 2**20, "MALLOC_TRIM_THRESHOLD_", "glibc.malloc.trim_threshold"),
)


def share_heap_between_threads() -> None:
    """Configure the allocator, before any thread starts. Other C libraries are left alone."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is None:
        return
    for option in options_to_apply(os.environ):
        mallopt(option.parameter, option.value)


def options_to_apply(environment: Mapping[str, str]) -> list[AllocatorOption]:
    """The options that neither their own variable nor `GLIBC_TUNABLES` has set."""
    entries = environment.get("GLIBC_TUNABLES", "").split(":")
    tunables = {entry.partition("=")[0] for entry in entries}
    return [
        option
        for option in _OPTIONS
        if option.variable not in environment and option.tunable not in tunables
    ]

"""Puts the files of running servers into the page cache, or takes them out of it (Linux)."""

import ctypes
import mmap
import os
import re
from contextlib import suppress
from pathlib import Path

_SYS_PROCESS_MADVISE, _MADV_PAGEOUT = 440, 21
_SPAN_BYTES_MAX = 2**30  # one call takes less than 2 GiB


def disk_read_bytes(pids):
    """What these processes have read from disks, and not from the page cache."""
    counters = "".join(Path(f"/proc/{pid}/io").read_text() for pid in pids)
    return sum(map(int, re.findall(r"^read_bytes: (\d+)", counters, re.MULTILINE)))


def cache_files(paths):
    buffer = bytearray(2**20)
    for path in paths:
        with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
            while file.readinto(buffer):
                pass


def evict_files(paths, pids):
    """Drop the files from the cache. `pids` are the servers, whose mapped pages would stay."""
    names = {str(path.resolve()) for path in paths}
    for pid in pids:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, *_, name = line.split(maxsplit=5)
            if name in names:
                start, end = (int(address, 16) for address in addresses.split("-"))
                file_bytes = Path(name).stat().st_size
                _page_out(pid, start, min(end, start + file_bytes + -file_bytes % mmap.PAGESIZE))
    for path in paths:
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _page_out(pid, start, end):
    syscall, process = ctypes.CDLL(None, use_errno=True).syscall, os.pidfd_open(pid)
    try:
        for at in range(start, end, _SPAN_BYTES_MAX):
            span = (ctypes.c_size_t * 2)(at, min(_SPAN_BYTES_MAX, end - at))
            count = ctypes.c_size_t(1)
            if syscall(_SYS_PROCESS_MADVISE, process, span, count, _MADV_PAGEOUT, 0) < 0:
                raise SystemExit(
                    f"process_madvise failed: {os.strerror(ctypes.get_errno())}. A cold cache needs"
                    " Linux 5.10 and CAP_SYS_NICE: run as root, or leave the cold line out."
                )
    finally:
        os.close(process)

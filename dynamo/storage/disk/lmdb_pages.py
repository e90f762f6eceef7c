"""Finds the pages of an LMDB store that are not in the page cache, and reads them concurrently.

LMDB reads a page when it touches it, so 256 keys on a disk of 1 ms take 256 ms. Here each key's
path is followed to its first missing page (`lmdb_tree.py`), and the system is asked for all of
those at once. That takes one round for each level of the tree that is not in memory, usually one.

`mincore` answers for LMDB's own map. Pages are read from the file and not through the map, because
a page fault in Python code would keep the interpreter's lock, and stop all threads.

Where `mincore` cannot be used, a page counts as cached only if it was read here recently.

Nothing but the cache depends on this. After any other error the pages count as cached, and the read
that follows waits for them, or reports the error.
"""

import ctypes
import mmap
import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain, compress
from typing import Final

import lmdb

from dynamo.storage.disk.lmdb_read_ahead import PAGE_NUMBER, address_of, read_extents_concurrently
from dynamo.storage.disk.lmdb_tree import LAYOUT_ERRORS, Extent, TreeWalker
from dynamo.storage.disk.recent_pages import RecentPages
from dynamo.storage.tables import KeyRange, Table, TableKeys
from dynamo.system.degradation import warn_once
from dynamo.system.processes import count_blocks_read

_ERRORS: Final = (lmdb.Error, OSError, *LAYOUT_ERRORS)

_ROUNDS_MAX: Final = 16
"""The most rounds of reads in one prefetch.

Without a limit it might never end: pages may be evicted as they arrive, or lie beyond the end of a
damaged file.
"""

_RESIDENT_BIT: Final = bytes(state & 1 for state in range(256))

# `mincore` returns at once, so it is called without releasing the interpreter's lock.
_mincore = ctypes.PyDLL(None, use_errno=True).mincore
_mincore.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p)


class PageLoader:
    """Checks which pages of an LMDB store are cached, and loads the others.

    Any thread may call it, and no method raises.
    """

    def __init__(self, env: lmdb.Environment, file: int) -> None:
        self._env = env
        self._file = file
        self._page_bytes: int = env.stat()["psize"]
        self._pages_max: int = env.info()["map_size"] // self._page_bytes
        self._map_address = 0
        self._recent: RecentPages | None = None
        self._pages_read = 0
        self._walkers: dict[Table, tuple[int, TreeWalker]] = {}
        if self._page_bytes == mmap.PAGESIZE:
            self._map_address = _map_address(env)
            self._is_cached((0, 1))  # reports a forbidden `mincore` at startup
        else:
            self._assume_uncached(
                f"the store has pages of {self._page_bytes} bytes, but the system has pages of"
                f" {mmap.PAGESIZE} bytes",
                "rebuild the node on a system with pages of at most 32 KiB",
            )

    def pages_read_count(self) -> int:
        """About how many pages this loader has read from the disk."""
        return self._pages_read

    def uncached_keys(self, table: Table, keys: Iterable[bytes]) -> list[bytes]:
        """The keys whose lookup would wait for the disk."""
        with suppress(*_ERRORS), self._env.begin() as reading:
            walker = self._walker(reading, table)
            return [key for key in keys if walker.missing_pages_for_key(key, sys.maxsize)]
        return []

    def is_range_cached(self, rows: KeyRange) -> bool:
        """Whether a scan would not wait for the disk."""
        with suppress(*_ERRORS), self._env.begin() as reading:
            return not any(self._walker(reading, rows.table).missing_pages_in_range(rows))
        return True

    def load_keys(self, keys: TableKeys, value_bytes_max: int) -> None:
        """Load these keys' pages, with up to `value_bytes_max` of each value. This blocks."""
        with suppress(*_ERRORS), self._env.begin() as reading:
            walkers = {table: self._walker(reading, table) for table in keys if keys[table]}
            left = [(walker, key) for table, walker in walkers.items() for key in keys[table]]
            for _ in range(_ROUNDS_MAX):
                found = [walker.missing_pages_for_key(key, value_bytes_max) for walker, key in left]
                if not (left := list(compress(left, found))):
                    return
                self._read(set(filter(None, found)))

    def load_ranges(self, ranges: Sequence[KeyRange]) -> None:
        """Read the pages of some scans. This blocks."""
        with suppress(*_ERRORS), self._env.begin() as reading:
            left = [(self._walker(reading, rows.table), rows) for rows in ranges]
            for _ in range(_ROUNDS_MAX):
                found = [list(walker.missing_pages_in_range(rows)) for walker, rows in left]
                if not (left := list(compress(left, found))):
                    return
                self._read(set(chain.from_iterable(found)))

    def forget_parsed_branch_pages(self) -> None:
        """Forget the parsed branch pages, since they may have been evicted from the page cache."""
        self._walkers = {}

    def _walker(self, reading: lmdb.Transaction, table: Table) -> TreeWalker:
        """A table's walker. Transactions with the same id see the same pages, so they share it."""
        transaction_id, walker = self._walkers.get(table, (None, None))
        if walker is None or transaction_id != reading.id():
            row = bytes(reading.get(table.value.encode(), b""))
            walker = TreeWalker(row, self._page_bytes, self._is_cached, self._read_page)
            self._walkers[table] = reading.id(), walker
        return walker

    def _is_cached(self, extent: Extent) -> bool:
        first, count = extent
        if first + count > self._pages_max:
            raise ValueError(f"page {first} is outside the memory map")
        if self._recent is not None:
            return extent in self._recent
        states = (ctypes.c_char * count)()
        address = self._map_address + first * self._page_bytes
        if _mincore(address, count * self._page_bytes, states):
            self._assume_uncached(
                f"mincore failed: {os.strerror(ctypes.get_errno())}",
                "allow the system call and restart the node; under systemd, add"
                " SystemCallFilter=mincore to the unit",
            )
            return False
        return 0 not in states.raw.translate(_RESIDENT_BIT)

    def _assume_uncached(self, reason: str, remedy: str) -> None:
        self._recent = RecentPages()
        warn_once(
            "cannot check which pages are in memory, so reads use more CPU time on a slow disk",
            reason,
            remedy,
        )

    def _read_page(self, number: int) -> bytes:
        return os.pread(self._file, self._page_bytes, number * self._page_bytes)

    def _read(self, extents: set[Extent]) -> None:
        size = self._page_bytes
        parts = [range(first * size, (first + count) * size) for first, count in sorted(extents)]
        if self._recent is None:
            self._pages_read += len(extents)
            read_extents_concurrently(self._file, parts)
            return
        blocks_before = count_blocks_read()
        read_extents_concurrently(self._file, parts)
        self._recent.add(extents)
        # Counting pages that were cached after all would keep the store cold forever.
        if count_blocks_read() > blocks_before:
            self._pages_read += len(extents)


def _map_address(env: lmdb.Environment) -> int:
    """The address at which LMDB has mapped its file.

    It is computed from the address of any one page, since each page begins with its own number.
    """
    with env.begin(buffers=True) as reading, reading.cursor() as cursor:
        cursor.first()
        page = address_of(cursor.key()) // mmap.PAGESIZE * mmap.PAGESIZE
        number: int = PAGE_NUMBER.unpack(ctypes.string_at(page, PAGE_NUMBER.size))[0]
    return page - number * mmap.PAGESIZE

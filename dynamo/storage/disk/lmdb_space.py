"""Tracks how far an LMDB file can grow, and reserves space for later writes.

On Linux the file system allocates the blocks behind the end of the file (fallocate), so that a
quota counts them and no other program takes them. Elsewhere, free space is only looked at.

LMDB uses freed pages again and never returns them, so they count as space for data. They do not
count for a reservation: a backup may hold them, and a large value needs adjacent ones.
"""

import mmap
import os
import resource
import shutil
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from dynamo.core.rebalancing.shared_disks import DiskSpace
from dynamo.errors import NoDiskSpace
from dynamo.settings.schema import MAP_BYTES_MIN_UNLIMITED, MAP_BYTES_UNLIMITED
from dynamo.storage.disk import reserve
from dynamo.storage.disk.files import NO_SPACE_CODES
from dynamo.system.degradation import warn_once
from dynamo.system.disk_identity import disk_identity
from dynamo.system.files import allocate_blocks

_STEP_BYTES: Final = 2**20
_IDLE_RESERVATION_BYTES_MAX: Final = 2**24

_COPIES_BYTES: Final = 2**25
"""Room for the page copies of three checkpoint transactions, after which LMDB reuses pages."""

_MAP_RESERVE_ONE_IN: Final = 16
_MAP_RESERVE_BYTES_MIN: Final = 2**19
_MAP_RESERVE_BYTES_MAX: Final = 2**24
"""The bounds of the part of LMDB's memory map that is kept free for deletions.

That part is 1/16 of the map within these bounds, and never more than a quarter. The reserve file
cannot replace it: deleting that file frees disk space, but no space in the map. The reserve for
storing ring placements is additional.
"""

_REWRITE_RESERVE_BYTES_MAX: Final = 2**25
"""The most space that is kept free for rewriting the chunks of a large collection.

Removing scattered members can replace every chunk of a collection, and the old chunks are freed
only after the new ones are stored. So the reserve grows by the size of the stored chunks, up to
this limit or a quarter of the store.
"""

_NODE_BYTES: Final = 16  # the most bytes that LMDB adds to a key and its value
_PROBE_BYTES: Final = 2**16


def choose_map_size_bytes(store: Path, bytes_max: int) -> int:
    """The address space to take for a store, beyond which it cannot grow while it is open.

    Without a configured limit this is twice the size of the disk, which may be enlarged meanwhile.
    It is halved until twice its size fits into the process's address space.
    """
    if bytes_max < MAP_BYTES_UNLIMITED:
        return bytes_max
    size_bytes = min(2 * shutil.disk_usage(store).total, bytes_max)
    while size_bytes > MAP_BYTES_MIN_UNLIMITED:
        with suppress(OSError), mmap.mmap(-1, 2 * size_bytes, mmap.MAP_PRIVATE, prot=0):
            return size_bytes
        size_bytes //= 2
    return MAP_BYTES_MIN_UNLIMITED


def table_pages_bytes(transaction: lmdb.Transaction, tables: Iterable["lmdb._Database"]) -> int:
    """The size of the pages that some tables take."""
    return sum(
        stat["psize"] * (stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"])
        for stat in map(transaction.stat, tables)
    )


class UsedSpace(NamedTuple):
    """The size of the pages of all tables, and of the chunk table alone."""

    total_bytes: int
    chunk_bytes: int


class LmdbSpace:
    """Tracks the used, free and reserved space of one store.

    Attributes:
        partitions: the cluster's number of partitions, which sizes the reserve.
        file_bytes: the size of all pages in the file.
        used_bytes: the size of the pages that the tables use.
    """

    def __init__(self, env: lmdb.Environment, data: Path, used: UsedSpace, partitions: int) -> None:
        self.partitions = partitions
        self.file_bytes = self.used_bytes = self._chunk_bytes = 0
        self._env = env
        self._page_bytes = env.stat()["psize"]
        size_bytes = env.info()["map_size"]
        wanted_bytes = max(size_bytes // _MAP_RESERVE_ONE_IN, _MAP_RESERVE_BYTES_MIN)
        self._map_reserve_bytes = min(wanted_bytes, size_bytes // 4, _MAP_RESERVE_BYTES_MAX)
        self._end_in_map = (
            size_bytes - self._map_reserve_bytes - reserve.placement_reserve_bytes(partitions)
        )
        self._reserved_end = 0
        self._allocated_end = 0
        self._file = os.open(data, os.O_RDWR)
        self._disk_identity = disk_identity(self._file)
        self.measure(used)

    def measure(self, used: UsedSpace) -> None:
        """Update the sizes after a commit."""
        self.used_bytes, self._chunk_bytes = used
        self.file_bytes = (self._env.info()["last_pgno"] + 1) * self._page_bytes

    @property
    def free_bytes(self) -> int:
        """By how much the file can grow for data."""
        limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
        end = (
            self._end_of_data if limit == resource.RLIM_INFINITY else min(self._end_of_data, limit)
        )
        return max(end - self.file_bytes, 0)

    @property
    def free_bytes_for_data(self) -> int:
        """How much more data fits, in unused pages and in new ones."""
        end = self._end_of_data
        rewrite_bytes = min(self._chunk_bytes, end // 4, _REWRITE_RESERVE_BYTES_MAX)
        return max(end - rewrite_bytes - self.used_bytes, 0)

    @property
    def has_open_snapshot(self) -> bool:
        """Whether another process has a read transaction, which keeps freed pages from reuse."""
        try:
            _heading, *readers = self._env.readers().splitlines()
        except lmdb.Error:  # the store is closed
            return False
        return any(
            int(pid) != os.getpid() and transaction_id != "-"
            for pid, _thread, transaction_id in map(str.split, readers)
        )

    @property
    def spare_bytes(self) -> int:
        """The bytes that a removal may add: all unused space except half of the fixed reserve.

        That reserve is the part of LMDB's map that is kept for deletions. If the disk fills up
        before the map does, the reserve file provides the half that must stay free.
        """
        half_bytes = min(self._map_reserve_bytes // 2, reserve.BYTES_MIN)
        return max(self._end_of_data + half_bytes - self.used_bytes, 0)

    def disk_space(self, held_bytes: int) -> DiskSpace:
        """The free space on the disk, and in the file once it holds `held_bytes`."""
        disk = os.fstatvfs(self._file)
        free_bytes = disk.f_bavail * disk.f_frsize - reserve.reserved_disk_bytes(self.partitions)
        unused_bytes = max(self.file_bytes, self._allocated_end) - held_bytes
        return DiskSpace(self._disk_identity, max(free_bytes, 0), max(unused_bytes, 0))

    @property
    def _end_of_data(self) -> int:
        """The size to which LMDB's map and the disk let the file grow, minus the fixed reserve."""
        disk = os.fstatvfs(self._file)
        on_disk_bytes = max(self.file_bytes, self._allocated_end) + disk.f_bavail * disk.f_frsize
        return min(self._end_in_map, on_disk_bytes - reserve.reserved_disk_bytes(self.partitions))

    @property
    def keys_per_transaction_max(self) -> int:
        """How many keys one transaction may change while the pages that LMDB copies still fit.

        Each key copies a leaf and a branch page, which LMDB reuses only after three transactions.
        If the copies spread into the reserve for ring placements, they would leave it without the
        adjacent pages that a placement needs.
        """
        return (self.free_bytes_for_data + self._map_reserve_bytes) // (2 * 3 * self._page_bytes)

    def needed_bytes(self, keys: int, size_bytes: int) -> int:
        """The most that the file may grow when `keys` keys of `size_bytes` in all are written.

        New pages may be only a third full, and each key may split an old page and have it copied.
        """
        touched_bytes = min(keys * self._page_bytes, self.file_bytes)
        new_bytes = 3 * (size_bytes + keys * _NODE_BYTES)
        return new_bytes + touched_bytes + min(2 * touched_bytes, _COPIES_BYTES) + _STEP_BYTES

    def reserve(self, keys: int, size_bytes: int) -> None:
        """Reserve disk space for all logged writes that LMDB has yet to store.

        `keys` and `size_bytes` are totals, which include the writes of earlier reservations.

        Raises:
            NoDiskSpace: there is not enough free space.
        """
        file_bytes = self.file_bytes
        needed_bytes = self.needed_bytes(keys, size_bytes)
        if file_bytes + needed_bytes <= self._reserved_end:
            return
        needed_bytes += _STEP_BYTES
        if needed_bytes > (free_bytes := self.free_bytes):
            raise NoDiskSpace(f"no room on the disk: needed {needed_bytes} bytes, got {free_bytes}")
        start, end = max(file_bytes, self._allocated_end), file_bytes + needed_bytes
        try:
            allocate_blocks(self._file, start, end - start)
            self._allocated_end = end
        except OSError as error:
            if error.errno in NO_SPACE_CODES:
                raise NoDiskSpace(f"no room on the disk: {error.strerror}") from error
            if sys.platform == "linux":  # other systems can never allocate blocks
                warn_once(
                    "cannot reserve disk space, so the node only checks free space before a write",
                    error,
                    "use a file system that supports fallocate, such as ext4 or XFS, or keep other"
                    " programs from filling this disk",
                )
        self._reserved_end = end

    @property
    def has_large_reservation(self) -> bool:
        """Whether a burst of writes has left so much reserved that an idle store should free it.

        A small reservation is kept, so that an occasional write need not allocate blocks.
        """
        return self._reserved_end - self.file_bytes > _IDLE_RESERVATION_BYTES_MAX

    def release(self) -> None:
        """Release the disk space reserved beyond the file's end. No transaction may be writing."""
        self._reserved_end = self._allocated_end = 0
        with suppress(OSError):
            os.ftruncate(self._file, os.fstat(self._file).st_size)

    def can_grow(self) -> bool:
        """Whether some more bytes can be written behind the end of the file."""
        self._reserved_end = self._allocated_end = 0  # truncating releases the reservation
        try:
            end = os.fstat(self._file).st_size
            try:
                return os.pwrite(self._file, bytes(_PROBE_BYTES), end) == _PROBE_BYTES
            finally:
                os.ftruncate(self._file, end)
        except OSError as error:
            return error.errno not in NO_SPACE_CODES

    def close(self) -> None:
        """Close the file. No method may be called afterwards."""
        os.close(self._file)

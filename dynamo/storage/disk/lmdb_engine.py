"""The engine on a real disk: LMDB, with group commit in a thread of its own.

LMDB is a copy-on-write B+ tree in a memory-mapped file, so after a crash there is no log to replay
and nothing to repair. Reads run on the event loop. Each has a transaction of its own that ends at
once, because an open one keeps LMDB from reusing pages that are freed later. Writes run in a
thread, one group of batches per transaction, because a flush takes milliseconds, for which the loop
must not stand still.

Measured with 32 writers of 1 KiB on two cores: 19 us of CPU a put, both threads together and the
flush included; a get takes 1.4 us.
"""

import asyncio
import errno
import os
import queue
import shutil
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal

import lmdb

from dynamo.errors import CommitFailed, StartupError, StorageError
from dynamo.storage.commits import Commit, CommitQueue
from dynamo.storage.disk.lmdb_check import DATA_FILE, mark_in_use, mark_unused
from dynamo.storage.disk.lmdb_files import create_store, reserve_lock
from dynamo.storage.engine import CommitCounts, OnCommit, Operation, Put, Size, Table

Durability = Literal["fsync", "os"]
"""When a batch counts as durable: once it is on the disk, or once the operating system has it.

With "os" a batch survives the end of the process. After a power cut the whole store may be damaged,
not only its last batches.
"""

_SWITCH_INTERVAL_S: Final = 20e-6
"""How long a thread waits for the interpreter's lock before it demands it (5 ms by default).

LMDB's binding releases the lock around each put, and a busy event loop takes it. The loop releases
it for a moment at every system call, which is too short for the writer to take it, and starts the
writer's 5 ms anew. Measured with the loop saturated by reads beside 32 writers: a commit took 6 ms
in the median and 64 ms at p99; with this interval, about 2 and 4 ms, for the same CPU.
"""

_NO_ROOM_CODES: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_TRIED_BYTES: Final = 2**16


class LmdbEngine:
    """An `Engine` over a directory. Made and used on the event loop."""

    def __init__(
        self,
        path: Path,
        *,
        durability: Durability = "fsync",
        map_bytes_max: int = 64 * 2**30,
        queued_bytes_max: int = 64 * 2**20,
    ) -> None:
        """Open the store in an existing directory, and start its writer.

        This lowers the interpreter's switch interval for the whole process, and for good.

        Args:
            path: the directory; the caller has locked it.
            durability: when `on_commit` is called.
            map_bytes_max: the most that the store may hold. It takes this much address space, but
                only as much of the disk as it uses.
            queued_bytes_max: the most that may wait for the disk.

        Raises:
            StartupError: the store cannot be opened.
        """
        try:
            data = path / DATA_FILE
            if not data.exists():
                create_store(path)
            elif data.stat().st_size == 0:
                raise StartupError(
                    f"{data} is empty: its content was lost;"
                    " remove the node's data directory to start it with nothing"
                )
            mark_in_use(path)
            reserve_lock(path)
            self._env = lmdb.open(
                str(path),
                map_size=map_bytes_max,
                max_dbs=len(Table),
                sync=durability == "fsync",
                readahead=False,  # keys are hashed, so the page behind is seldom read next
            )
            self._tables = {table: self._env.open_db(table.value.encode()) for table in Table}
        except (lmdb.Error, OSError) as error:
            mark_unused(path)
            raise StartupError(f"the store in {path} cannot be opened: {error}") from error
        self._path = path
        sys.setswitchinterval(min(_SWITCH_INTERVAL_S, sys.getswitchinterval()))
        self._loop = asyncio.get_running_loop()
        self._queue = CommitQueue(queued_bytes_max)
        self._is_group_under_way = False
        self._is_closing = False
        self._idle: asyncio.Future[None] | None = None
        self._groups: queue.SimpleQueue[list[Commit] | None] = queue.SimpleQueue()
        self._poison: CommitFailed | None = None  # the writer's own
        self._writer = threading.Thread(target=self._write_groups, name="commit", daemon=True)
        self._writer.start()

    @property
    def failure(self) -> StorageError | None:
        return self._poison

    def get(self, table: Table, key: bytes) -> bytes | None:
        try:
            reading = self._env.begin(self._tables[table])
            try:
                return reading.get(key)
            finally:
                reading.abort()
        except lmdb.Error as error:
            raise StorageError(f"cannot read {table.value}: {error}") from error

    def scan(
        self,
        table: Table,
        start: bytes,
        stop: bytes | None,
        limit: int,
        bytes_max: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        found: list[tuple[bytes, bytes]] = []
        room = sys.maxsize if bytes_max is None else bytes_max
        try:
            with self._env.begin(self._tables[table]) as reading, reading.cursor() as cursor:
                is_there = cursor.set_range(start)
                while is_there and len(found) < limit and room >= 0:
                    key = cursor.key()
                    if stop is not None and key >= stop:
                        break
                    value = cursor.value()
                    room -= len(value)
                    found.append((key, value))
                    is_there = cursor.next()
        except lmdb.Error as error:
            raise StorageError(f"cannot read {table.value}: {error}") from error
        return found

    def count(self, table: Table) -> int:
        try:
            reading = self._env.begin()
            try:
                entries: int = reading.stat(self._tables[table])["entries"]
                return entries
            finally:
                reading.abort()
        except lmdb.Error as error:
            raise StorageError(f"cannot read {table.value}: {error}") from error

    def commit(self, batch: Sequence[Operation], on_commit: OnCommit) -> None:
        assert not self._is_closing, "commit after close"
        self._queue.add(batch, on_commit)
        if not self._is_group_under_way:
            self._is_group_under_way = True
            # Not at once, so that all batches of this turn of the loop go together.
            self._loop.call_soon(self._start_group)

    @property
    def queued_bytes(self) -> int:
        return self._queue.queued_bytes

    @property
    def size(self) -> Size:
        """How much is stored; unused pages of the file count too."""
        info = self._env.info()
        held_bytes = info["last_pgno"] * self._env.stat()["psize"]
        free_bytes = shutil.disk_usage(self._path).free
        return Size(held_bytes, min(info["map_size"] - held_bytes, free_bytes))

    @property
    def commit_counts(self) -> CommitCounts:
        return self._queue.counts

    async def close(self) -> None:
        self._is_closing = True
        if self._is_group_under_way:
            self._idle = self._loop.create_future()
            await self._idle
        self._groups.put(None)
        self._writer.join()
        self._env.close()
        mark_unused(self._path)

    def _start_group(self) -> None:
        self._groups.put(self._queue.take())

    def _end_group(self, group: list[Commit], errors: list[StorageError | None]) -> None:
        # The next group first, so that the disk works while the loop answers for this one.
        if self._queue:
            self._start_group()
        else:
            self._is_group_under_way = False
            if self._idle is not None:
                self._idle.set_result(None)
        self._queue.end(group, errors)

    # -- on the writer's thread ------------------------------------------------------------------

    def _write_groups(self) -> None:
        while (group := self._groups.get()) is not None:
            errors = self._write(group)
            try:
                self._loop.call_soon_threadsafe(self._end_group, group, errors)
            except RuntimeError:  # the loop was closed before the engine, so nobody waits
                return

    def _write(self, group: list[Commit]) -> list[StorageError | None]:
        """Store a group; returns the error of each commit."""
        if self._poison is not None:
            return [self._poison] * len(group)
        try:
            self._transact(group)
        except Exception as error:  # whatever it is, the commits must be told
            if not self._is_no_room(error):
                self._poison = CommitFailed(f"the disk failed, and may have lost data: {error}")
                return [self._poison] * len(group)
            if len(group) == 1:
                return [CommitFailed(f"no room on the disk: {error}")]
            return [self._write([commit])[0] for commit in group]
        return [None] * len(group)

    def _transact(self, group: list[Commit]) -> None:
        """Store a group in one transaction, and flush it."""
        # Otherwise the pages that a killed backup was reading would never be reused.
        self._env.reader_check()
        tables = self._tables
        # Of several writes of a key only the last counts, which spares LMDB the others' pages.
        last = {(one.table, one.key): one for commit in group for one in commit.batch}
        with self._env.begin(write=True) as writing:
            for operation in last.values():
                if isinstance(operation, Put):
                    writing.put(operation.key, operation.value, db=tables[operation.table])
                else:
                    writing.delete(operation.key, db=tables[operation.table])

    def _is_no_room(self, error: Exception) -> bool:
        """Whether the disk only had no room: nothing was lost, and a smaller batch may fit.

        LMDB writes new pages that nothing refers to, flushes them, and only then writes the meta
        page that refers to them. If that last step fails, it is unknown which state is on the disk,
        and LMDB refuses all further transactions (`mdb_env_write_meta`). If an earlier step fails,
        the old state is untouched.

        The error of an earlier step is ambiguous. LMDB reports EIO if the system cuts a write short
        for a full disk, a quota or a limit of the process (`mdb_page_flush`). The system reports
        EIO for a failed flush as well. So this tries to write to the file.
        """
        if isinstance(error, lmdb.MapFullError | lmdb.TxnFullError):
            return True
        try:
            self._env.begin().abort()
        except lmdb.Error:
            return False
        code = getattr(error, "code", None)
        return code in _NO_ROOM_CODES or (code == errno.EIO and not self._can_grow())

    def _can_grow(self) -> bool:
        """Whether some more bytes can be written behind the end of the file."""
        try:
            with (self._path / DATA_FILE).open("r+b", buffering=0) as file:
                end = file.seek(0, os.SEEK_END)
                try:
                    return file.write(bytes(_TRIED_BYTES)) == _TRIED_BYTES
                finally:
                    file.truncate(end)
        except OSError as error:
            return error.errno not in _NO_ROOM_CODES

"""Copies an LMDB store consistently while another process may write it.

A reader of LMDB registers in the lock file beside the data, and until it is done, the writer reuses
no page of the state that it reads. So the copy is of one moment. The writer goes on, and its file
grows by what it writes meanwhile. On a read-only mount a reader cannot register, so there must be
no writer.

The copy comes through a pipe. LMDB holds the writer's lock while it writes the first two pages, and
a pipe takes them at once, however slow the disk is that the copy is written to.

The log is read after that moment, so it contains everything that a checkpoint had written by then.
It also lacks nothing older, provided that the checkpoint position is the same before and after: no
log file is overwritten until the position has moved. If it has moved, the copy starts again.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import lmdb

from dynamo.errors import Corrupted, StorageError
from dynamo.storage.disk.lmdb_check import (
    DAMAGE_ERRORS,
    DATA_FILE,
    REMEDY_IN_MANUAL,
    TABLES_MAX,
    describe_damage,
)
from dynamo.storage.disk.lmdb_files import preallocate_lock_file
from dynamo.storage.disk.lmdb_space import table_pages_bytes
from dynamo.storage.disk.lmdb_store import read_checkpoint_position
from dynamo.storage.disk.log.frames import BLOCK_BYTES
from dynamo.storage.disk.log.log_files import LOG_FILES, read_log

_CHUNK_BYTES: Final = 2**18
_ATTEMPTS_MAX: Final = 100
_OTHER_BYTES: Final = 2**20  # LMDB's own pages, and what a writer changes while a copy begins


def compacted_size_bytes(env: lmdb.Environment) -> int:
    """An upper bound on the size of a copy of a store without its unused pages."""
    with env.begin() as reading:
        names = list(reading.cursor().iternext(values=False))
        tables = [env.open_db(name, reading, create=False) for name in names]
        return table_pages_bytes(reading, tables) + _OTHER_BYTES


class LmdbSnapshot:
    """A point-in-time view of a store, valid for the length of a `with` block.

    Attributes:
        bytes_max: the copy is not larger than this.
        changed_at_ms: the time of the latest write that it may contain.
        log: the content of the copy's log files, by name.
    """

    def __init__(self, store: Path, *, compact: bool, is_idle: bool = False) -> None:
        """Begin to read the state of this moment.

        Args:
            store: the directory of a store that exists.
            compact: leave out unused pages, which takes longer.
            is_idle: the caller keeps writers away, so nothing is written here, not even a lock.

        Raises:
            StorageError: the store cannot be read.
        """
        self._store = store
        self._failure: lmdb.Error | None = None
        self.log: dict[str, bytes] = {}
        try:
            with ExitStack() as opened:
                if not is_idle:
                    preallocate_lock_file(store)
                self._env = opened.enter_context(
                    lmdb.open(
                        str(store),
                        map_size=0,  # as large as the writer's
                        max_dbs=TABLES_MAX,
                        readonly=True,
                        create=False,
                        lock=not is_idle,
                    )
                )
                opened.enter_context(self._take_snapshot(compact=compact))
                self.bytes_max = (store / DATA_FILE).stat().st_size
                if compact:
                    self.bytes_max = min(self.bytes_max, compacted_size_bytes(self._env))
                self.changed_at_ms = _changed_at_ms(store)
                self._exit_stack = opened.pop_all()
        except DAMAGE_ERRORS as error:
            raise StorageError(describe_damage(store, error, REMEDY_IN_MANUAL)) from error
        except (lmdb.Error, OSError) as error:
            raise StorageError(f"cannot open the store in {store}: {error}") from error
        self.bytes_max += sum(map(len, self.log.values()))

    def _take_snapshot(self, *, compact: bool) -> ExitStack:
        """Start the copying thread, and read the log of the same moment.

        Returns an `ExitStack` that stops the thread.
        """
        damage = None
        for _ in range(_ATTEMPTS_MAX):
            position = read_checkpoint_position(self._env)
            with ExitStack() as copying:
                self._start_copier(copying, compact=compact)
                try:
                    files = read_log(self._store, position) if position.has_log else ()
                except Corrupted as error:
                    # A frame that is read while it is being written looks damaged. So the damage is
                    # real only if the next attempt finds the same.
                    if damage == (position, str(error)):
                        raise
                    damage = (position, str(error))
                    continue
                if read_checkpoint_position(self._env) == position:
                    for path, content, frames in files:
                        self.log[path.name] = content[: frames.end] + bytes(BLOCK_BYTES)
                    return copying.pop_all()
        raise StorageError(f"the log in {self._store} is being written faster than it can be read")

    def _start_copier(self, copying: ExitStack, *, compact: bool) -> None:
        self._failure = None
        self._pipe, write_end = os.pipe()
        self._copier = threading.Thread(target=self._copy, args=(write_end, compact), daemon=True)
        self._copier.start()
        copying.callback(self._copier.join)
        copying.callback(os.close, self._pipe)  # ends a copier that is not done
        # The first bytes come once LMDB has registered the reader.
        self._first_chunk = os.read(self._pipe, _CHUNK_BYTES)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._exit_stack.close()

    def read_data_file_pieces(self) -> Iterator[bytes]:
        """The content of the copy's data file, in order; to be called once.

        Raises:
            StorageError: a part of the store cannot be read.
        """
        chunk = self._first_chunk
        while chunk:
            yield chunk
            chunk = os.read(self._pipe, _CHUNK_BYTES)
        self._copier.join()
        if self._failure is not None:
            raise StorageError(
                f"cannot read {self._store / DATA_FILE}: {self._failure}"
            ) from self._failure

    def _copy(self, write_end: int, compact: bool) -> None:
        try:
            self._env.copyfd(write_end, compact=compact)
        except lmdb.Error as error:
            self._failure = error
        finally:
            os.close(write_end)


def _changed_at_ms(store: Path) -> int:
    changed_at_ns = 0
    for name in (*LOG_FILES, DATA_FILE):  # the log first: it is removed after LMDB has its writes
        with suppress(FileNotFoundError):
            changed_at_ns = max(changed_at_ns, (store / name).stat().st_mtime_ns)
    return changed_at_ns // 1_000_000

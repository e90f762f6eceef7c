"""Writes memtables to LMDB, in the order of keys and in transactions of bounded size.

LMDB holds a copy of each page that a transaction changes, and in a large store each key has a page
of its own. One transaction for a whole memtable would take 250 MB of memory, as much more of the
disk, and a flush behind which the log would wait. A crash between two transactions does no harm:
the checkpoint position moves last, so the log is replayed over whatever part LMDB has.

Replicas receive the same writes, so they reach their checkpoints together, and a quorum cannot hide
the delay. A checkpoint therefore pauses for much longer than it works, unless writers are close to
waiting for it.
"""

import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from dynamo.errors import NoDiskSpace
from dynamo.storage.disk.lmdb_store import CheckpointPosition, LmdbStore
from dynamo.storage.disk.log.memtable import Memtable, Row, merge_rows
from dynamo.storage.tables import KeyRange, Table

_STEP_KEYS_MAX: Final = 256
_STEP_BYTES_MAX: Final = 2**19

_DENSE_KEYS_MAX: Final = 2048
_DENSE_BYTES_MAX: Final = 2**21
"""The limits of a transaction whose rows share pages, as when a range is copied or dropped."""

_KEYS_BETWEEN_MAX: Final = 32

_PAUSE_STEPS: Final = 100.0
_PAUSE_S_MAX: Final = 0.3
"""A pause lasts `_PAUSE_STEPS` times as long as the transaction before it, up to this limit."""

_IDLE_PAUSE_SHARE: Final = 0.1
"""Without writes there are no log syncs to delay, and the pauses only need to protect reads."""

_LEAD_MIN: Final = 0.25
"""A checkpoint pauses only while it is ahead of the progress that writers wait for, by this much.

Both are fractions of the memtable.
"""


class Checkpoint:
    """Writes one memtable in a dedicated thread, followed by the checkpoint position.

    Attributes:
        is_log_idle: no writes are arriving, so the pauses can be shorter.
        is_overdue: removals have waited for long, so the pauses must be shorter.
    """

    def __init__(self, store: LmdbStore, memtable: Memtable, position: CheckpointPosition) -> None:
        """Start the checkpoint's thread. The memtable must not change any more."""
        self.is_log_idle = False
        self.is_overdue = False
        self._may_pause = True
        self._fraction = 0.0
        self._needed_fraction = -1.0
        self._has_ended = False
        self._error: Exception | None = None
        self._progress = threading.Condition()
        threading.Thread(
            target=self._run, args=(store, memtable, position), name="checkpoint", daemon=True
        ).start()

    def set_needed_fraction(self, fraction: float) -> None:
        """Announce the progress that the next write will wait for. This may end a pause."""
        with self._progress:
            self._needed_fraction = fraction
            if self._is_urgent():
                self._progress.notify_all()

    def stop_pausing(self) -> None:
        """Write the rest of the memtable at full speed."""
        with self._progress:
            self._may_pause = False
            self._progress.notify_all()

    def wait(self, fraction: float) -> bool:
        """Wait until over `fraction` of the memtable is written; returns whether all is done.

        Raises:
            Exception: the checkpoint failed; see `LmdbStore.write`.
        """
        with self._progress:
            self.set_needed_fraction(fraction)
            self._progress.wait_for(lambda: self._has_ended or self._fraction > fraction)
            if self._error is not None:
                raise self._error
            return self._has_ended

    def _is_urgent(self) -> bool:
        return not self._may_pause or self._fraction - self._needed_fraction < _LEAD_MIN

    def _run(self, store: LmdbStore, memtable: Memtable, position: CheckpointPosition) -> None:
        failure = None
        keys = 0
        try:
            for table in Table:
                for rows in _steps_in(store, table, memtable.rows(table)):
                    began_s = time.monotonic()
                    store.write({table: rows})
                    pause_s = min(_PAUSE_STEPS * (time.monotonic() - began_s), _PAUSE_S_MAX)
                    if self.is_log_idle or self.is_overdue:
                        pause_s *= _IDLE_PAUSE_SHARE
                    keys += len(rows)
                    with self._progress:
                        self._fraction = keys / memtable.keys
                        self._progress.notify()
                        self._progress.wait_for(self._is_urgent, pause_s)
            store.write({}, position)
        except Exception as error:  # every error must reach the writer
            failure = error
        with self._progress:
            self._has_ended = True
            self._error = failure
            self._progress.notify()


def drain_memtables(store: LmdbStore, memtables: Sequence[Memtable]) -> None:
    """Write memtables, given newest first, to LMDB, using as little free space as possible.

    Raises:
        NoDiskSpace: some of it does not fit.
        lmdb.Error, StorageError: the disk failed.
    """
    freeing: dict[Table, list[Row]] = {table: [] for table in Table}
    taking: dict[Table, list[Row]] = {table: [] for table in Table}
    for table in Table:
        rows: Iterable[Row] = ()
        for memtable in reversed(memtables):
            rows = merge_rows(memtable.rows(table), rows)
        for step in _split_into_steps(rows):
            if store.is_cold:
                store.pages.load_keys({table: [key for key, _ in step]}, _STEP_BYTES_MAX)
            for key, value in step:
                held = store.get(table, key)
                if held != value:
                    is_smaller = len(value or b"") < len(held or b"")
                    (freeing if is_smaller else taking)[table].append((key, value))
    for table in Table:
        for step in _split_into_steps(freeing[table]):
            _write_in_halves(store, table, step)
    # An empty commit, because LMDB reuses the pages freed above only two transactions later.
    store.write({}, store.position)
    for table in Table:
        for step in _split_into_steps(taking[table]):
            # Do not retry in halves if this does not fit: that would use up the last free pages,
            # without which nothing can be deleted.
            store.write({table: step})


def _write_in_halves(store: LmdbStore, table: Table, rows: list[Row]) -> None:
    try:
        store.write({table: rows})
    except NoDiskSpace:
        if len(rows) == 1:
            raise
        _write_in_halves(store, table, rows[: len(rows) // 2])
        _write_in_halves(store, table, rows[len(rows) // 2 :])


def _steps_in(store: LmdbStore, table: Table, rows: Iterable[Row]) -> Iterator[list[Row]]:
    for many in _split_into_steps(rows, is_dense=True):
        yield from [many] if _are_neighbours(store, table, many) else _split_into_steps(many)


def _are_neighbours(store: LmdbStore, table: Table, rows: list[Row]) -> bool:
    """Whether sorted rows share pages: few stored keys lie between the first and the last.

    Keys that the rows delete are not counted.
    """
    deleted = {key for key, value in rows if value is None}
    if store.is_cold:
        limit = len(deleted) + _KEYS_BETWEEN_MAX + 1
        store.pages.load_ranges([KeyRange(table, rows[0][0], rows[-1][0], limit, values=False)])
    with store.rows(table, rows[0][0], rows[-1][0], values=False) as stored:
        others = (key for key, _ in stored if key not in deleted)
        return next(islice(others, _KEYS_BETWEEN_MAX, None), None) is None


def _split_into_steps(rows: Iterable[Row], *, is_dense: bool = False) -> Iterator[list[Row]]:
    keys_max = _DENSE_KEYS_MAX if is_dense else _STEP_KEYS_MAX
    bytes_max = _DENSE_BYTES_MAX if is_dense else _STEP_BYTES_MAX
    step: list[Row] = []
    size_bytes = 0
    for row in rows:
        step.append(row)
        size_bytes += len(row[1] or b"")
        if len(step) == keys_max or size_bytes >= bytes_max:
            yield step
            step = []
            size_bytes = 0
    if step:
        yield step

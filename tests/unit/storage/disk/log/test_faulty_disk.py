"""The log on a disk that loses, tears and rejects writes, compared with a dict.

The disk records images of what a power cut would leave, during log writes and after LMDB
transactions (`test_lmdb_crash_images.py` covers cuts inside a transaction). Each image must contain
all acknowledged batches, with or without the batch in flight. The next run starts from one image.
"""

import errno
import fcntl
import os
import random
import threading
from contextlib import closing, contextmanager
from pathlib import Path
from unittest import mock

import pytest

from dynamo.errors import NoDiskSpace
from dynamo.storage.disk.lmdb_store import LmdbStore
from dynamo.storage.disk.log import log_files
from dynamo.storage.disk.log.logged_store import LoggedStore, LogLimits
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table
from tests.search import sized

pytestmark = pytest.mark.linux

SEEDS = sized(2, thorough=300)
LIMITS = LogLimits(bytes_max=2**15, rest_s=0)
TABLES = (Table.META, Table.OBJECTS, Table.TREES)
KEYS = [b"%03d" % number for number in range(0, 40, 3)]
SECTOR_BYTES = 512


class FaultyDisk:
    """Stands between a store and its files.

    Attributes:
        allowed: the states that a power cut may leave now.
        images: the files after a power cut, each with the states allowed then.
        is_full: most writes are refused.
    """

    def __init__(self, path, rng, state):
        self.allowed = [state]
        self.images = []
        self.is_full = False
        self._path = path
        self._rng = rng
        self._lock = threading.Lock()  # checkpoints have a thread of their own
        self._pwrite, self._transact = os.pwrite, LmdbStore.write

    @contextmanager
    def attached(self):
        with (
            mock.patch.object(os, "pwrite", self._write_log),
            mock.patch.object(LmdbStore, "write", lambda *a, **how: self._write_lmdb(*a, **how)),
        ):
            yield

    def _image(self):
        paths = [self._path / "data.mdb", *self._path.glob("log.*")]
        files = {path.name: bytearray(path.read_bytes()) for path in paths}
        self.images.append((files, self.allowed))
        return files

    def _write_log(self, file, data, offset):
        rng = self._rng
        with self._lock:
            if not fcntl.fcntl(file, fcntl.F_GETFL) & os.O_DSYNC:
                return len(data)  # never flushed, so lost
            torn = self._image()[Path(f"/proc/self/fd/{file}").readlink().name]
            fraction = rng.choice([0, 0.5, 0.9, 1])
            for at in range(0, len(data), SECTOR_BYTES):
                if rng.random() < fraction:
                    sector = data[at : at + SECTOR_BYTES]
                    torn += rng.randbytes(max(offset + at - len(torn), 0))
                    torn[offset + at : offset + at + len(sector)] = sector
            if self.is_full and rng.random() < 0.4:
                self._pwrite(file, data[: len(bytes(data).rstrip(b"\0")) // 2], offset)
                raise OSError(errno.ENOSPC, "No space left on device")
            is_cut = not self.is_full and rng.random() < 0.1
            return self._pwrite(file, data[:SECTOR_BYTES] if is_cut else data, offset)

    def _write_lmdb(self, *given, **how):
        with self._lock:
            if self.is_full and self._rng.random() < 0.4:
                raise NoDiskSpace("the disk is full")
            self._transact(*given, **how)
            self._image()


@contextmanager
def opened(path, *, sync):
    with (
        closing(LmdbStore(path, sync=False, map_bytes_max=2**30)) as lmdb,
        closing(LoggedStore(path, lmdb, LIMITS, sync=sync)) as store,
    ):
        yield store


def state_of(store):
    """All pairs; scans, gets and counts agree on them."""
    reads = store.overlay
    state = {table: dict(reads.scan(table, b"", None, 100)) for table in TABLES}
    for table, pairs in state.items():
        assert list(pairs) == sorted(pairs)
        assert reads.count(table) == len(pairs)
        assert [reads.get(table, key) for key in KEYS] == [pairs.get(key) for key in KEYS]
    return state


def drawn_change(rng, state):
    batch, after = [], {table: dict(pairs) for table, pairs in state.items()}
    for _ in range(rng.randint(1, 4)):
        table, key = rng.choice(TABLES), rng.choice(KEYS)
        if rng.random() < 0.3:
            batch.append(DeleteRow(table, key))
            after[table].pop(key, None)
        else:
            after[table][key] = rng.randbytes(rng.choice([0, 20, 900, 5000]))
            batch.append(PutRow(table, key, after[table][key]))
    return batch, after


def live(path, rng, state):
    disk = FaultyDisk(path, random.Random(rng.random()), state)
    with disk.attached(), opened(path, sync=True) as store:
        for _ in range(25):
            disk.is_full = rng.random() < (0.8 if disk.is_full else 0.1)
            batch, after = drawn_change(rng, state)
            disk.allowed = [state, after]
            (error,) = store.write([batch])
            assert store.failure is None
            assert error is None or disk.is_full
            if error is None:
                store.overlay.make_visible([batch])
                state = after
            disk.allowed = [state]
            if rng.random() < 0.1:
                store.advance_idle_checkpoint()
            assert state_of(store) == state
    return disk.images


def restore(path, files):
    for file in path.iterdir():
        file.unlink()
    for name, content in files.items():
        (path / name).write_bytes(content)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
def test_acknowledged_writes_survive_power_cut(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(log_files, "_SPARE_BYTES", 2**13)  # small images
    monkeypatch.setattr(log_files, "_GROWTH_BYTES", 2**13)
    rng = random.Random(seed)
    state = {table: {} for table in TABLES}
    for _ in range(3):
        images = live(tmp_path, rng, state)
        rng.shuffle(images)
        for files, allowed in images:
            restore(tmp_path, files)
            with mock.patch.object(os, "fsync"), opened(tmp_path, sync=False) as store:
                state = state_of(store)
            assert state in allowed
        restore(tmp_path, files)

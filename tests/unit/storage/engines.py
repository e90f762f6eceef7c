"""Both engines, each with what it is opened on, so that one suite of tests serves for both."""

import asyncio
import errno
import os
import resource
from contextlib import contextmanager
from unittest import mock

import lmdb

from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.log.logged_store import LogLimits
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk

QUEUED_BYTES_MAX = 64 * 2**20

NO_LOG = LogLimits(bytes_max=2**60)
"""No disk has space for this log, so each group is a transaction of LMDB."""

SHORT_LOG = LogLimits(bytes_max=2**14)
"""A checkpoint after every third frame."""


class MemoryMedium:
    """What survives an engine: a disk in memory."""

    def __init__(self):
        self.disk = SimulatedDisk()

    def open(self, *, queued_bytes_max=QUEUED_BYTES_MAX):
        return MemoryEngine(self.disk, queued_bytes_max=queued_bytes_max)

    @contextmanager
    def failing_flush(self, engine):
        """The next group that is committed inside fails to reach the disk."""
        engine.fail_next_commit(CommitFault.FLUSH)
        yield


class LmdbMedium:
    """What survives an engine: a directory."""

    def __init__(self, path, limits):
        self.path = path
        self.limits = limits

    def open(self, *, queued_bytes_max=QUEUED_BYTES_MAX):
        return LmdbEngine(self.path, queued_bytes_max=queued_bytes_max, log_limits=self.limits)

    @contextmanager
    def failing_flush(self, engine):
        """The next group that is committed inside fails to reach the disk."""
        if self.limits is NO_LOG:
            engine._lmdb._env = FailingOnce(engine._lmdb._env)
            yield
        else:
            with mock.patch.object(os, "pwrite", side_effect=OSError(errno.EIO, "I/O error")):
                yield


class FailingOnce:
    """An environment of LMDB. The next flush of a write fails; others would succeed.

    Attributes:
        commits: how many writes came to their flush.
    """

    def __init__(self, env):
        self.commits = 0
        self._env = env

    def __getattr__(self, name):
        return getattr(self._env, name)

    def begin(self, db=None, *, write=False):
        return self._writing() if write else self._env.begin(db)

    @contextmanager
    def _writing(self):
        with self._env.begin(write=True) as writing:
            yield writing
            self.commits += 1
            if self.commits == 1:
                error = lmdb.Error("mdb_txn_commit: Input/output error")
                vars(error)["code"] = errno.EIO
                raise error  # and what was written is abandoned


@contextmanager
def writes_cut_short(path):
    """This process cannot write a file much beyond the length of the store's.

    The system cuts the write that crosses the limit short, as for a full disk or a quota; LMDB
    reports that as EIO.
    """
    with files_of_at_most((path / "data.mdb").stat().st_size + 100):
        yield


@contextmanager
def files_of_at_most(size):
    """This process cannot write what lies beyond so many bytes of a file."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


async def committed(engine, *batch):
    """Commit one batch and return the error passed to `on_commit`, or None."""
    done = asyncio.get_running_loop().create_future()
    engine.commit(batch, done.set_result)
    return await done

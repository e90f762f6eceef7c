"""The storage interface: an ordered map of bytes, several tables, atomic durable batches.

Nodes run on `disk/lmdb_engine.py`, simulations and tests on `memory_engine.py`. The stores rely on
nothing but what this file promises.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar, NamedTuple, Protocol, TypeVar

import msgspec

from dynamo.core.rebalancing.shared_disks import DiskSpace
from dynamo.errors import StorageError
from dynamo.storage.steps import PageCache, RestartableReadRunner
from dynamo.storage.tables import Table

_T = TypeVar("_T")


# The log stores operations as msgspec encodes them: tags and fields are part of the stored format.
class PutRow(msgspec.Struct, tag="P", array_like=True, frozen=True, gc=False):
    """Set `key` to `value`."""

    table: Table
    key: bytes
    value: bytes


class DeleteRow(msgspec.Struct, tag="D", array_like=True, frozen=True, gc=False):
    """Remove `key`, which may be absent."""

    table: Table
    key: bytes
    value: ClassVar[None] = None


Operation = PutRow | DeleteRow

Batch = Sequence[Operation]
"""Operations that are stored together, as a list or a tuple."""


class RemovalBatch(list[Operation]):
    """A batch that removes content from its keys, so it may use part of a full disk's reserve.

    It can still add bytes, up to `Engine.spare_bytes`: clocks grow, and replaced chunks may have to
    stay for a while.
    """


class CommitCounts(NamedTuple):
    """Totals of the durable commits since the engine was opened.

    Attributes:
        groups: group commits, each of which is one flush to the disk.
        batches: calls of `Engine.commit`; divided by `groups`, how many shared a flush.
        bytes_written: the size of the keys and values, without the engine's own overhead.
    """

    groups: int
    batches: int
    bytes_written: int


OnCommit = Callable[[StorageError | None], None]
"""Called once on the event loop: None if the batch is durable, or the error.

Reads do not show a batch that failed. It may still be found after a crash.
"""

TREES_PREFIX = b"tree:"
"""The key prefix of the hash trees' rows in `META`. They count as data for the disk reserve."""

KEY_BYTES_MAX = 511
"""LMDB's limit. All engines have it, so that simulations run into it too."""


class StoreSize(NamedTuple):
    """The size of a store.

    Attributes:
        held_bytes: what its data takes.
        room_bytes: how much more data fits, in its file or on the disk.
        unused_bytes: the part of its file that holds nothing. `dynamo compact` gives it back.
    """

    held_bytes: int
    room_bytes: int
    unused_bytes: int = 0


class Engine(PageCache, Protocol):
    """A node's storage interface. All methods are non-blocking and run on the event loop.

    Promises:
        * A batch is all or nothing, and batches become durable in the order of `commit` calls.
          The exception is a large removal on a full disk: a failure or crash may leave rows in
          `CHUNKS` that nothing refers to. `chunks/sweep.py` deletes them.
        * Reads see committed batches only: what a read returned survives a crash.
        * `on_commit` never runs inside `commit`. After it ran without error the batch is durable
          (to the degree the adapter was told: "fsync" or "os").
        * After a failed flush to disk no later batch succeeds: what the disk lost is unknown.
        * A batch that did not fit (disk, quota or map full) fails alone; later ones may succeed.
        * Ordinary writes leave a disk reserve free. It is for batches that add no data: those that
          change only `META`, or make values smaller. So a full node still votes, learns placements,
          and drops keys. A `RemovalBatch` may add bytes, but leaves at least half of the reserve.

    Attributes:
        steps: runs *steps*: functions that restart rather than block the event loop on the disk
            (`steps.py`). In a step any read may raise `PageMiss`.
    """

    steps: RestartableReadRunner

    def get(self, table: Table, key: bytes) -> bytes | None:
        """The committed value, or None.

        Raises:
            StorageError: the disk cannot be read.
        """
        ...

    def get_all(self, table: Table, keys: Sequence[bytes]) -> list[bytes | None]:
        """`get` for each key, in less than half the time. All values must fit into memory."""
        ...

    def scan(
        self,
        table: Table,
        start: bytes,
        stop: bytes | None,
        limit: int,
        bytes_max: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        """Committed pairs with start <= key < stop (None: to the end), in order, at most `limit`.

        The result ends early once its values have more than `bytes_max` bytes together, but never
        before the first pair.

        Raises:
            StorageError: the disk cannot be read.
        """
        ...

    def keys(
        self, table: Table, start: bytes, stop: bytes | None, limit: int, *, reverse: bool = False
    ) -> list[bytes]:
        """The keys of a `scan`, without reading their values.

        With `reverse`, the scan begins at the end of the range, and the keys descend.

        Raises:
            StorageError: the disk cannot be read.
        """
        ...

    def first_keys(
        self, table: Table, ranges: Sequence[tuple[bytes, bytes]], *, reverse: bool = False
    ) -> list[bytes]:
        """For each (start, stop) range, the first of its `keys`; b"" if it has none.

        Each range costs one seek, which is much cheaper than a call of `keys`.

        Raises:
            StorageError: the disk cannot be read.
        """
        ...

    def may_hold(self, table: Table, ranges: Sequence[tuple[bytes, bytes]]) -> list[bool]:
        """For each (start, stop) range, whether it may hold a committed key. False is certain.

        Much cheaper than calling `keys` for each range, if most ranges are empty.

        Raises:
            StorageError: the disk cannot be read.
        """
        ...

    def count(self, table: Table) -> int:
        """How many committed pairs a table has, without looking at them.

        Once a table has been counted, each write to it costs a lookup, to keep the count right.

        Raises:
            StorageError: the disk cannot be read.
        """
        ...

    def read(
        self,
        table: Table,
        key: bytes,
        convert: Callable[[bytes | memoryview], _T],
        on_done: Callable[[_T | None], None],
    ) -> None:
        """In a thread, read a large value and pass it to `convert`, which must not keep it.

        `on_done` gets the result, perhaps at once; None if there is no value, or it cannot be read
        now. Later batches may have replaced the value by then.
        """
        ...

    def commit(self, batch: Batch, on_commit: OnCommit) -> None:
        """Store `batch` atomically and durably, then call `on_commit`.

        Raises:
            Overloaded: the queue is full; nothing will be stored.
        """
        ...

    @property
    def large_queued_bytes(self) -> int:
        """The part of `queued_bytes` that belongs to batches with a large row."""
        ...

    @property
    def queued_bytes(self) -> int:
        """Bytes of batches that are not durable yet."""
        ...

    @property
    def commit_delay_s(self) -> float:
        """How long the last disk flush took, or the current one if it has taken longer already."""
        ...

    @property
    def read_delay_s(self) -> float:
        """How long the last background read took, or the wait for the next to end if longer.

        It is 0 while no read is under way.
        """
        ...

    @property
    def size(self) -> StoreSize:
        """How much is stored. Reads no data.

        Added data counts at once. Removed or replaced data may still count for some seconds.
        """
        ...

    async def settle_size(self) -> None:
        """Wait until `size` excludes all data that committed batches have removed or replaced.

        This may cost a checkpoint. Commits continue meanwhile.

        Raises:
            StorageError: the disk has failed, or is too slow.
        """
        ...

    @property
    def has_open_snapshot(self) -> bool:
        """Whether a backup is reading the store. Freed space cannot be reused until it ends."""
        ...

    @property
    def disk_space(self) -> DiskSpace | None:
        """The disk that other stores may share, ignoring this store's size limit; None if none."""
        ...

    @property
    def spare_bytes(self) -> int:
        """The bytes that a `RemovalBatch` may add: the free space plus part of the reserve."""
        ...

    @property
    def commit_counts(self) -> CommitCounts:
        """The numbers of flushes, batches and bytes committed since the engine was opened."""
        ...

    @property
    def failure(self) -> StorageError | None:
        """Why nothing can be stored until the node is restarted; None while it can."""
        ...

    async def close(self) -> None:
        """Commit what is queued, then release the directory. No calls afterwards.

        Reads that are under way do not call their `on_done`.
        """
        ...

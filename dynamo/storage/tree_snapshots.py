"""The stored hash trees: a snapshot of each partition, and a header for all of them.

    storage key  "tree:s" | partition (2 bytes), or "tree:h"     in the table `META`
    record       checksum | MessagePack: a `TreeSnapshot`, or the `SnapshotHeader`

`tree_journal.py` says why a snapshot and the journal give the trees after any crash. A record that
is missing or damaged only means that the trees are built from the index.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, TypeVar

import msgspec
import zstandard

from dynamo.core.merkle import HashTree
from dynamo.errors import Corrupted
from dynamo.storage.bucket_ns import BucketReplicaCounts
from dynamo.storage.engine import TREES_PREFIX, Engine, PutRow
from dynamo.storage.records import partition_prefix, prefix_range_end, seal, unseal
from dynamo.storage.tables import Table
from dynamo.storage.tree_journal import IndexChange, TreeJournal

HEADER_KEY: Final = TREES_PREFIX + b"h"
PREFIX: Final = TREES_PREFIX + b"s"

_T = TypeVar("_T")


class PartitionTrees(dict[int, HashTree]):
    """One partition's hash trees, one for each replica count (n) that any of its keys has had.

    Attributes:
        shares: additional trees for the buckets shared with other regions, by key prefix.
        key_count: the number of its keys.
    """

    def __init__(self) -> None:
        self.shares: dict[bytes, HashTree] = {}
        self.key_count = 0

    def equals(self, other: "PartitionTrees") -> bool:
        """Whether both have the same leaves and the same number of keys."""
        return take_snapshot(0, self) == take_snapshot(0, other)


class TreeSnapshot(msgspec.Struct, array_like=True):
    """A partition's hash trees as of one journal position. The index has all earlier changes.

    Attributes:
        first_lacking: the number of the first journal row that the snapshot does not include.
        key_count: the number of keys; None if the trees were not loaded, so the snapshot has none.
        by_n: the leaves of each tree that has keys, 8 bytes each, compressed by Zstandard.
        by_share: the same for the shared buckets.
    """

    first_lacking: int = 0
    key_count: int | None = None
    by_n: dict[int, bytes] = {}
    by_share: dict[bytes, bytes] = {}

    def to_trees(self) -> PartitionTrees:
        """The trees that it holds."""
        trees = PartitionTrees()
        trees.update(_unpacked(self.by_n))
        trees.shares, trees.key_count = _unpacked(self.by_share), self.key_count or 0
        return trees


class SnapshotHeader(msgspec.Struct, array_like=True):
    """The settings that assigned keys to hash trees when the snapshots were taken.

    Attributes:
        valid_from: see `TreeJournal`.
        shared: the key prefixes of the buckets shared with other regions, which have extra trees.
        n_by_bucket: the replica count (`n_val`) of each encoded bucket.
        n_vals_hash: a hash of all `n_val`s, if the buckets are too many to list; otherwise None.
    """

    valid_from: int
    shared: tuple[bytes, ...]
    n_by_bucket: dict[bytes, int]
    n_vals_hash: bytes | None


class TreeSnapshotTracker:
    """Reads the hash tree snapshots at startup, and tracks which of them need rewriting.

    Attributes:
        shared: the key prefixes of the buckets shared with other regions, which have extra trees.
        numbers: for each partition, the number of the first journal row that its snapshot lacks.
    """

    def __init__(
        self,
        engine: Engine,
        partitions: int,
        journal: TreeJournal,
        ns: BucketReplicaCounts,
        n_vals_hash: Callable[[], bytes],
    ) -> None:
        """Read the snapshots, and replay the journal. Raises `StorageError`."""
        self.shared: tuple[bytes, ...] = ()
        self._journal = journal
        self._ns = ns
        self._n_vals_hash = n_vals_hash
        self._header = _decoded(HEADER_KEY, engine.get(Table.META, HEADER_KEY), SnapshotHeader)
        self._found = _read_snapshots(engine, partitions)
        self.numbers = [snapshot.first_lacking for snapshot in self._found]
        self._with_trees: set[int] = set()
        journal.is_on = self._header is not None or any(self.numbers)
        journal.valid_from = self._header.valid_from if self._header else 0
        self._lacking = journal.replay(self.numbers)
        self._number_at_start = journal.next_number

    def take_valid_snapshots(self) -> Iterator[tuple[int, PartitionTrees, list[IndexChange]]]:
        """Yield (partition, its trees, later journal changes) for each valid snapshot from startup.

        Only the first call yields anything.
        """
        header = self._header
        found = self._found
        lacking = self._lacking
        journal = self._journal
        self._header = None
        self._found = []
        self._lacking = {}
        if (
            header is None
            or journal.next_number != self._number_at_start
            or header.n_vals_hash not in (None, self._n_vals_hash())
            or not self._ns.reload_and_check_unchanged(header.n_by_bucket)
        ):
            journal.invalidate_snapshots()
            return
        self.shared = header.shared
        self._ns.is_partial |= header.n_vals_hash is not None
        for partition, snapshot in enumerate(found):
            if snapshot.key_count is not None and snapshot.first_lacking >= journal.valid_from:
                self._with_trees.add(partition)
                yield partition, snapshot.to_trees(), lacking.get(partition, [])

    def is_valid(self, partition: int) -> bool:
        """Whether a restart could restore this partition's hash trees from its snapshot."""
        return partition in self._with_trees and self.numbers[partition] >= self._journal.valid_from

    def mark_snapshot_stale(self, partition: int) -> None:
        """Count a partition's snapshot as invalid until the next is stored."""
        self._with_trees.discard(partition)

    def header(self) -> SnapshotHeader:
        """The header to store with new snapshots. It has the settings that assign keys to trees."""
        n_vals_hash = self._n_vals_hash() if self._ns.is_partial else None
        n_by_bucket = {} if self._ns.is_partial else self._ns.by_bucket
        return SnapshotHeader(self._journal.valid_from, self.shared, n_by_bucket, n_vals_hash)

    def note_snapshots_stored(self, snapshots: Mapping[int, TreeSnapshot]) -> None:
        """Note that the snapshots of some partitions are durable."""
        self._with_trees -= snapshots.keys()
        for partition, snapshot in snapshots.items():
            self.numbers[partition] = snapshot.first_lacking
            if snapshot.key_count is not None:
                self._with_trees.add(partition)


def take_snapshot(first_lacking: int, trees: PartitionTrees | None) -> TreeSnapshot:
    """A snapshot of hash trees that reflect exactly the journal rows before `first_lacking`."""
    if trees is None:
        return TreeSnapshot(first_lacking)
    return TreeSnapshot(first_lacking, trees.key_count, _packed(trees), _packed(trees.shares))


def snapshot_key(partition: int) -> bytes:
    """The storage key of a partition's snapshot."""
    return PREFIX + partition_prefix(partition)


def snapshot_put_operation(storage_key: bytes, content: TreeSnapshot | SnapshotHeader) -> PutRow:
    """The operation that stores a snapshot or the header."""
    return PutRow(Table.META, storage_key, seal(storage_key, b"", msgspec.msgpack.encode(content)))


def _read_snapshots(engine: Engine, partitions: int) -> list[TreeSnapshot]:
    """Each partition's snapshot, or an empty one. Raises `StorageError`."""
    records = dict(engine.scan(Table.META, PREFIX, prefix_range_end(PREFIX), partitions))
    empty = TreeSnapshot()
    return [
        (records and _decoded(key := snapshot_key(p), records.get(key), TreeSnapshot)) or empty
        for p in range(partitions)
    ]


def _decoded(storage_key: bytes, record: bytes | None, kind: type[_T]) -> _T | None:
    try:
        return msgspec.msgpack.decode(unseal(storage_key, 0, record or b"")[1], type=kind)
    except (Corrupted, msgspec.DecodeError):
        return None


def _packed(trees: dict[_T, HashTree]) -> dict[_T, bytes]:
    return {
        name: zstandard.compress(tree.to_bytes(), 1) for name, tree in trees.items() if tree.root
    }


def _unpacked(packed: dict[_T, bytes]) -> dict[_T, HashTree]:
    return {
        name: HashTree.from_bytes(zstandard.decompress(compressed))
        for name, compressed in packed.items()
    }

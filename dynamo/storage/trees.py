"""Keeps the hash trees of a node up to date with its objects.

The disk has an index with an entry for each object, stored in the object's own batch
(`tree_index.py`). The trees above it are in memory: one for each partition and n, because two
replicas of a partition share only the keys of buckets whose n makes both of them primaries.

A large store also keeps snapshots of them, from which a start restores them (`tree_journal.py`).
Trees without a snapshot are loaded from the index in the background (`tree_load.py`).

A partition that is not loaded has no trees, and cannot be compared yet.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial

from dynamo.core.ids import Bucket
from dynamo.core.merkle import HashTree, key_position_in_tree, leaf_count_of
from dynamo.errors import Corrupted
from dynamo.storage.bucket_ns import BucketReplicaCounts
from dynamo.storage.derived_tables import DerivedTable, ObjectChange, OnQueued
from dynamo.storage.engine import KEY_BYTES_MAX, DeleteRow, Engine, OnCommit, Operation, PutRow
from dynamo.storage.records import PARTITION_BYTES, partition_prefix
from dynamo.storage.tables import Table
from dynamo.storage.tree_index import (
    TreeEntry,
    TreeIndex,
    entry_operation,
    entry_storage_key,
    state_digest,
    tree_position_and_key,
    unverified_digest_in,
)
from dynamo.storage.tree_journal import IndexChange
from dynamo.storage.tree_load import PartitionTreeBuilder
from dynamo.storage.tree_snapshots import PartitionTrees, TreeSnapshotTracker

COMPLETE_MARK = b"trees"
_COMPLETE_VERSION = b"1"
"""Stored in `META` once all objects are indexed. A disk older than the index lacks it."""

CHANGES_PER_CALL = 512
"""`on_checkpoint_due` is called after this many changes."""

_DOUBTS_MAX = 100
"""The most keys of a partition to recheck singly. With more, the whole partition is checked.
"""


_Toggle = tuple[bytes, int, int, bytes, int, int]
"""One change to a hash tree. A plain tuple for speed, since every write makes one.

Key, partition, position, storage key, the XOR of old and new digest, new digest."""


class MerkleTrees(DerivedTable):
    """The trees of one node. Keys are encoded.

    Attributes:
        index: reads what is on the disk.
        stored: tracks the snapshots of the trees on the disk.
        n_of: how many replicas an encoded key has.
        on_suspect: called when index entries need a recheck, or a partition's trees a reload.
        on_checkpoint_due: called when a checkpoint may be due: after writes, loads and unloads.
        complete: every object has its entry in the index.
        mended: how many partitions had their trees replaced, because they differed from the index.
    """

    follows_plain_changes = True

    def __init__(
        self,
        engine: Engine,
        partitions: int,
        partition_of: Callable[[bytes], int],
        n_of: Callable[[Bucket], int],
        n_vals_hash: Callable[[], bytes] = bytes,
    ) -> None:
        """Read the journal, and start with no partition loaded.

        Args:
            engine: where objects and index are.
            partitions: the cluster's number of partitions.
            partition_of: the partition of an encoded key.
            n_of: how many replicas the keys of a bucket have.
            n_vals_hash: changes whenever a result of `n_of` does.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._engine = engine
        self._partitions = partitions
        self._partition_of = partition_of
        self._ns = BucketReplicaCounts(n_of)
        self.n_of = self._ns.n_of
        self._leaves = leaf_count_of(partitions)
        self.index = TreeIndex(engine, partition_of)
        self._journal = self.index.journal
        self.stored = TreeSnapshotTracker(engine, partitions, self._journal, self._ns, n_vals_hash)
        self._loaded: dict[int, PartitionTrees] = {}
        self._loads: dict[int, PartitionTreeBuilder] = {}
        self._suspects: dict[int, dict[bytes, None]] = {}
        self._changes = 0
        self.mended = 0
        self.on_suspect: list[Callable[[], None]] = []
        self.on_checkpoint_due: Callable[[], None] = lambda: None
        is_marked = engine.get(Table.META, COMPLETE_MARK) == _COMPLETE_VERSION
        self.complete = is_marked and not self._journal.is_damaged

    def restore_from_snapshots(self) -> None:
        """Load the trees that have snapshots. To be called once the bucket properties are known."""
        if not self.complete:
            self._journal.invalidate_snapshots()
        for partition, trees, changes in self.stored.take_valid_snapshots():
            for storage_key, record, toggled in changes:
                position, key = tree_position_and_key(storage_key)
                self._toggle(trees, key, position, toggled, unverified_digest_in(record))
            self._ns.seen.update(trees)
            self._loaded[partition] = trees

    # -- updates with the objects ----------------------------------------------------------------

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Append the hash tree index updates for these object changes to their batch."""
        toggles: list[_Toggle] = []
        journaled: list[IndexChange] = []
        is_journaled = self._journal.is_on
        for change in changes:
            key = change.key
            storage_key = change.storage_key
            partition = storage_key[0] << 8 | storage_key[1]
            position = key_position_in_tree(key)
            digest = state_digest(key, change.after)
            toggled = digest
            if change.before:
                toggled ^= change.before_digest or state_digest(key, change.before)
            storage_key = entry_storage_key(partition, position, key)
            entry = entry_operation(storage_key, key, digest)
            if is_journaled:
                journaled.append((entry.key, entry.value, toggled))
            else:
                batch.append(entry)
            toggles.append((key, partition, position, storage_key, toggled, digest))
        if not is_journaled:
            return partial(self._queued, toggles, None)
        row, on_queued = self._journal.make_row(journaled)
        batch.append(row)
        return partial(self._queued, toggles, on_queued)

    def _queued(self, toggles: list[_Toggle], on_queued: OnQueued) -> OnCommit | None:
        for key, partition, position, storage_key, toggled, digest in toggles:
            self._changes += 1
            if (trees := self._loaded.get(partition)) is not None:
                self._toggle(trees, key, position, toggled, digest)
            if partition in self._loads:
                self._loads[partition].apply_concurrent_write(
                    storage_key, key, position, toggled, digest
                )
        if self._changes >= CHANGES_PER_CALL:
            self._changes = 0
            self.on_checkpoint_due()
        return on_queued and on_queued()

    def mark_suspect(self, storage_key: bytes) -> None:
        """Schedule a recheck of an entry whose object was lost or whose commit failed."""
        partition = int.from_bytes(storage_key[:PARTITION_BYTES], "big")
        suspects = self._suspects.setdefault(partition, {})
        if len(suspects) <= _DOUBTS_MAX:
            suspects[storage_key] = None
        self.unload([partition])

    # -- what is in memory -----------------------------------------------------------------------

    def trees_of(self, partition: int) -> PartitionTrees | None:
        """A partition's trees by replica count, omitting those without keys; None if not loaded."""
        return self._loaded.get(partition)

    def trees_for_replica_count(self, partitions: Iterable[int], n: int) -> list[HashTree | None]:
        """Each partition's hash tree of the keys with n replicas.

        An element is None if the partition has no such tree, or its trees are not loaded.
        """
        return [trees.get(n) if trees else None for trees in map(self._loaded.get, partitions)]

    def trees_for_shared_prefix(
        self, partitions: Iterable[int], prefix: bytes
    ) -> list[HashTree | None]:
        """Each partition's hash tree of the keys with a prefix that other regions share."""
        loaded = map(self._loaded.get, partitions)
        return [trees.shares.get(prefix) if trees else None for trees in loaded]

    def track_shared_prefixes(self, prefixes: tuple[bytes, ...]) -> None:
        """Keep an extra hash tree for each of these key prefixes, which other regions share.

        A key belongs to the first prefix that it has.
        """
        if prefixes != self.stored.shared:
            self.stored.shared = prefixes
            self.unload(range(self._partitions))

    def key_count(self) -> int | None:
        """How many keys there are, deleted ones included; None until all trees are loaded."""
        return self.loaded_key_count() if len(self._loaded) == self._partitions else None

    def loaded_key_count(self) -> int:
        """How many keys the loaded partitions have."""
        return sum([trees.key_count for trees in self._loaded.values()])

    def n_vals(self) -> list[int]:
        """The sorted `n_val`s of all keys seen since the last change of bucket properties."""
        return sorted(self._ns.seen)

    def on_properties_changed(self) -> None:
        """Reload all trees if the `n_val` of a bucket has changed, or may have."""
        if self._ns.is_partial or not self._ns.reload_and_check_unchanged(self._ns.by_bucket):
            self._ns.clear()
            self.unload(range(self._partitions))

    # -- loading ---------------------------------------------------------------------------------

    def unload(self, partitions: Iterable[int]) -> None:
        """Drop these partitions' hash trees from memory, so that they are rebuilt from the index.

        This also invalidates the stored snapshots of all partitions.
        """
        self._journal.invalidate_snapshots()
        self.on_checkpoint_due()
        for partition in partitions:
            self._loaded.pop(partition, None)
            self._loads.pop(partition, None)
        for tell in self.on_suspect:
            tell()

    def unloaded_partitions(self) -> list[int]:
        """The partitions that are not loaded, in order."""
        if len(self._loaded) == self._partitions:
            return []
        return [p for p in range(self._partitions) if p not in self._loaded]

    def begin_load(self, partitions: Iterable[int]) -> None:
        """Begin to build these partitions' trees from the index, tracking writes from now on.

        `call_when_durable` has to be called next.

        The trees of a partition that is loaded stay in use, and are replaced if they prove wrong.
        """
        for partition in partitions:
            self._loads[partition] = PartitionTreeBuilder(self.index, partition, self._toggle)

    def call_when_durable(self, on_done: OnCommit) -> None:
        """Call `on_done` once all that was queued before is durable.

        Raises:
            Overloaded: the disk write queue is full.
        """
        self._engine.commit((), on_done)

    def load_page(self, partition: int, limit: int) -> bool:
        """Read the next page of a partition that is being loaded; returns whether more follow.

        Raises:
            StorageError: the disk cannot be read.
        """
        load = self._loads.get(partition)
        if load is None:
            return False
        try:
            if load.read_page(limit):
                return True
        except Corrupted:
            self.recheck_partitions([partition])
        else:
            self._end_load(partition, self._loads.pop(partition).trees)
        return False

    def _end_load(self, partition: int, built: PartitionTrees) -> None:
        held = self._loaded.get(partition)
        if held is not None and not held.equals(built):
            self.mended += 1
            self.unload([partition])
        self._loaded.setdefault(partition, built)
        self.stored.mark_snapshot_stale(partition)
        self.on_checkpoint_due()

    # -- what is wrong on disk --------------------------------------------------------------------

    def repair_index_entry(self, key: bytes, newest: bytes | None, on_done: OnCommit) -> None:
        """Rewrite a key's index entry to match its newest state.

        Raises:
            Overloaded: the disk write queue is full.
        """
        # Unload first, so that the journal row below comes after the gap that voids the snapshots.
        self.unload([self._partition_of(key)])
        entry = entry_operation(self.index.storage_key(key), key, state_digest(key, newest))
        if self._journal.is_on:
            self._journal.commit([(entry.key, entry.value, 0)], on_done)
        else:
            self._engine.commit((entry,), on_done)

    def remove_unreadable_entry(self, entry: TreeEntry, on_done: OnCommit) -> None:
        """Remove an unreadable entry whose key is unknown.

        Raises:
            Overloaded: the disk write queue is full.
        """
        self._engine.commit((DeleteRow(Table.TREES, entry.storage_key),), on_done)
        self.unload([entry.partition])

    def mark_complete(self, on_done: OnCommit) -> None:
        """Note on the disk that every object has its entry in the index of the hash trees.

        Raises:
            Overloaded: the disk write queue is full.
        """
        self._engine.commit((PutRow(Table.META, COMPLETE_MARK, _COMPLETE_VERSION),), on_done)
        self.complete = True

    def take_suspect_keys(self) -> dict[int, list[bytes] | None]:
        """Take the keys whose index entries need a recheck, by partition; None for all its keys."""
        suspects = self._suspects
        self._suspects = {}
        return {partition: _keys_at(storage_keys) for partition, storage_keys in suspects.items()}

    def recheck_entry_if_stale(self, key: bytes, state: bytes | None) -> None:
        """Schedule a recheck of a key's entry, unless it matches this durable state.

        Raises:
            StorageError: the disk cannot be read.
        """
        if not self.index.is_up_to_date(key, state):
            self.mark_suspect(partition_prefix(self._partition_of(key)) + key)

    def recheck_partitions(self, partitions: Iterable[int]) -> None:
        """Schedule a check of all index entries of these partitions."""
        for partition in partitions:
            self.mark_suspect(partition_prefix(partition))

    def _toggle(
        self, trees: PartitionTrees, key: bytes, position: int, toggled: int, digest: int
    ) -> None:
        """Update a key's digest in a partition's trees. `toggled` is the old digest XOR the new."""
        for prefix in self.stored.shared:
            if key.startswith(prefix):
                if prefix not in trees.shares:
                    trees.shares[prefix] = HashTree(self._leaves)
                trees.shares[prefix].toggle_digest(position, toggled)
                break
        tree = trees.get(n := self.n_of(key))
        if tree is None:
            tree = trees[n] = HashTree(self._leaves)
        tree.toggle_digest(position, toggled)
        # +1 if the old digest was 0 (a new key), -1 if the new digest is 0 (a removed key).
        trees.key_count += (toggled == digest) - (not digest)


def _keys_at(storage_keys: Collection[bytes]) -> list[bytes] | None:
    """The keys for these storage keys; None if there are too many, or one is truncated."""
    keys = [p[PARTITION_BYTES:] for p in storage_keys if PARTITION_BYTES < len(p) < KEY_BYTES_MAX]
    return keys if len(keys) == len(storage_keys) <= _DOUBTS_MAX else None

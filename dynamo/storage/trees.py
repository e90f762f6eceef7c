"""Keeps the hash trees of a node in step with its objects.

The disk has an index with an entry for each object, stored in the object's own batch
(`tree_index.py`). The trees above it are in memory: one for each partition and n, because two
replicas of a partition share only the keys of buckets whose n makes both of them primaries.

A partition's trees are loaded in the background, one page of the index at a time, while writes go
on. This is right because:

1. A load begins with an empty commit, the barrier. Batches become durable in order, so all changes
   from before the load are on the disk once the barrier is.
2. A change during the load, at a storage key that was read already, is applied to the trees at
   once.
3. A change during the load, at a storage key that was not read yet, is noted. Its digest is used
   instead of the entry that will be read there.

For example, a load has read the index up to key M. A write of C, before M, updates the trees at
once. A write of T, after M, is noted, and the load skips T's entry.

A partition that is not loaded has no trees, and cannot be compared yet.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial

from dynamo.core.ids import Bucket
from dynamo.core.merkle import HashTree, leaves_of, position_of
from dynamo.storage.companions import ObjectChange
from dynamo.storage.engine import (
    KEY_BYTES_MAX,
    DeleteRow,
    Engine,
    OnCommit,
    Operation,
    PutRow,
    Table,
)
from dynamo.storage.records import PARTITION_BYTES, partition_prefix
from dynamo.storage.tree_index import TreeEntry, TreeIndex, entry_for, state_digest, storage_key_in

_COMPLETE_MARK = b"trees"
_COMPLETE_VERSION = b"1"
"""Stored in `META` once all objects are indexed. A disk older than the index lacks it."""

_BUCKETS_MAX = 10_000
_DOUBTS_MAX = 100
"""The most keys of a partition to recheck singly. With more, the whole partition is checked.
"""


_Toggle = tuple[bytes, int, int, bytes, int, int]
"""One change to a hash tree. A plain tuple for speed, since every write makes one.

Key, partition, position, storage key, the XOR of old and new digest, new digest."""


class _Trees(dict[int, HashTree]):
    """The trees of one partition by n; those without keys are left out.

    Attributes:
        shares: additional trees for the buckets shared with other regions, by key prefix.
    """

    def __init__(self) -> None:
        self.shares: dict[bytes, HashTree] = {}


class _Load:
    """A partition that is being loaded.

    Attributes:
        trees: made of what was read so far.
        last: the last storage key that was read.
        changed: storage keys that changed before they were read, with key, position and new digest.
    """

    __slots__ = ("changed", "last", "trees")

    def __init__(self, start: bytes) -> None:
        self.trees = _Trees()
        self.last = start
        self.changed: dict[bytes, tuple[bytes, int, int]] = {}


class MerkleTrees:
    """The trees of one node, a `Companion` of its objects. Keys are encoded.

    Attributes:
        index: reads what is on the disk.
        on_suspect: called when there is something to check or to load.
        complete: every object has its entry in the index.
    """

    def __init__(
        self,
        engine: Engine,
        partitions: int,
        partition_of: Callable[[bytes], int],
        n_of: Callable[[Bucket], int],
    ) -> None:
        """Start with no partition loaded.

        Args:
            engine: where objects and index are.
            partitions: the cluster's number of partitions.
            partition_of: the partition of an encoded key.
            n_of: how many replicas the keys of a bucket have.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._engine = engine
        self._partitions = partitions
        self._partition_of = partition_of
        self._n_of_bucket = n_of
        self._ns: dict[bytes, int] = {}
        self._was_n_cache_cleared = False
        self._last_n = b"", 0  # the last bucket and its n: most keys repeat the bucket
        self._n_vals_seen: set[int] = set()
        self._shared: tuple[bytes, ...] = ()
        self._leaves = leaves_of(partitions)
        self.index = TreeIndex(engine, partition_of)
        self._loaded: dict[int, _Trees] = {}
        self._loads: dict[int, _Load] = {}
        self._keys = [0] * partitions  # key counts of the loaded and loading partitions
        self._suspects: dict[int, dict[bytes, None]] = {}
        self.on_suspect: list[Callable[[], None]] = []
        self.complete = engine.get(Table.META, _COMPLETE_MARK) == _COMPLETE_VERSION

    # -- in step with the objects ----------------------------------------------------------------

    def along(self, changes: Sequence[ObjectChange], batch: list[Operation]) -> Callable[[], None]:
        """Append the hash tree index updates for these object changes to their batch."""
        toggles: list[_Toggle] = []
        for change in changes:
            key, storage_key = change.key, change.storage_key
            partition, position = storage_key[0] << 8 | storage_key[1], position_of(key)
            digest = state_digest(key, change.after)
            toggled = digest
            if change.before:
                toggled ^= change.before_digest or state_digest(key, change.before)
            storage_key = storage_key_in(partition, position, key)
            batch.append(entry_for(storage_key, key, digest))
            toggles.append((key, partition, position, storage_key, toggled, digest))
        return partial(self._queued, toggles)

    def _queued(self, toggles: list[_Toggle]) -> None:
        for key, partition, position, storage_key, toggled, digest in toggles:
            trees = self._loaded.get(partition)
            if trees is not None:
                self._toggle(trees, key, position, toggled)
            elif (load := self._loads.get(partition)) is None:
                continue
            elif storage_key > load.last:
                load.changed[storage_key] = key, position, digest
                continue
            else:
                self._toggle(load.trees, key, position, toggled)
            if toggled == digest or not digest:  # the key is new, or gone
                self._keys[partition] += (toggled == digest) - (not digest)

    def remembers(self, key: bytes) -> bool:
        """Whether the key has an entry, and so must have an object."""
        return self.index.holds(key)

    def mark_suspect(self, storage_key: bytes) -> None:
        """Schedule a recheck of an entry whose object was lost or whose commit failed."""
        partition = int.from_bytes(storage_key[:PARTITION_BYTES], "big")
        suspects = self._suspects.setdefault(partition, {})
        if len(suspects) <= _DOUBTS_MAX:
            suspects[storage_key] = None
        self.unload([partition])

    # -- what is in memory -----------------------------------------------------------------------

    def trees_of(self, partition: int) -> "dict[int, HashTree] | None":
        """The trees of a partition by n, without those that have no keys; None if not loaded."""
        return self._loaded.get(partition)

    def of_n(self, partitions: Iterable[int], n: int) -> list[HashTree | None]:
        """The tree of each partition for one n; None if it has no keys, or is not loaded."""
        return [trees.get(n) if trees else None for trees in map(self._loaded.get, partitions)]

    def of_share(self, partitions: Iterable[int], prefix: bytes) -> list[HashTree | None]:
        """Like `of_n`, for the keys with a prefix that was given to `share`."""
        loaded = map(self._loaded.get, partitions)
        return [trees.shares.get(prefix) if trees else None for trees in loaded]

    def share(self, prefixes: tuple[bytes, ...]) -> None:
        """Keep further trees for the keys with each of these prefixes."""
        if prefixes != self._shared:
            self._shared = prefixes
            self.unload(range(self._partitions))

    def keys(self) -> int | None:
        """How many keys there are, deleted ones included; None until all trees are loaded."""
        return sum(self._keys) if len(self._loaded) == self._partitions else None

    def ns(self) -> list[int]:
        """The sorted `n_val`s of all keys seen since the last change of bucket properties."""
        return sorted(self._n_vals_seen)

    def n_of(self, key: bytes) -> int:
        """How many replicas an encoded key has."""
        bucket_before, n_before = self._last_n
        if bucket_before and key.startswith(bucket_before):
            return n_before
        type_end = 1 + key[0] if key else 0
        bucket_end = type_end + 2 + int.from_bytes(key[type_end : type_end + 2], "big")
        n = self._ns.get(key[:bucket_end])
        if n is None:
            if len(self._ns) >= _BUCKETS_MAX:
                self._ns.clear()
                self._was_n_cache_cleared = True
            bucket = Bucket(key[1:type_end], key[type_end + 2 : bucket_end])
            n = self._ns[key[:bucket_end]] = self._n_of_bucket(bucket)
            self._n_vals_seen.add(n)
        if bucket_end <= len(key):
            self._last_n = key[:bucket_end], n
        return n

    def properties_changed(self) -> None:
        """Load all trees anew if a bucket has another n now."""
        known, self._ns = self._ns, {}
        self._last_n = b"", 0
        if self._was_n_cache_cleared or any(self.n_of(bucket) != n for bucket, n in known.items()):
            self._ns = {}
            self._last_n = b"", 0
            self._was_n_cache_cleared = False
            self._n_vals_seen = set()
            self.unload(range(self._partitions))

    # -- loading ---------------------------------------------------------------------------------

    def unload(self, partitions: Iterable[int]) -> None:
        """Drop the trees of these partitions, to be loaded anew."""
        for partition in partitions:
            self._loaded.pop(partition, None)
            self._loads.pop(partition, None)
        for tell in self.on_suspect:
            tell()

    def unloaded(self) -> list[int]:
        """The partitions that are not loaded, in order."""
        if len(self._loaded) == self._partitions:
            return []
        return [p for p in range(self._partitions) if p not in self._loaded]

    def begin_load(self, partitions: Iterable[int]) -> None:
        """Note all changes in these partitions from now on. `barrier` has to be called next."""
        for partition in partitions:
            self._loads[partition] = _Load(partition_prefix(partition))
            self._keys[partition] = 0

    def barrier(self, on_done: OnCommit) -> None:
        """Call `on_done` once all that was queued before is durable.

        Raises:
            Overloaded: too much waits for the disk.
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
        entries, more = self.index.page(partition, load.last, limit)
        for entry in entries:
            load.last, key, digest = entry
            if load.last in load.changed:
                continue
            if key is None or digest is None:
                self.recheck([partition])
                return False
            self._toggle(load.trees, key, entry.position, digest)
            self._keys[partition] += 1
        if not more:
            for key, position, digest in load.changed.values():
                self._toggle(load.trees, key, position, digest)
                self._keys[partition] += bool(digest)
            del self._loads[partition]
            self._loaded[partition] = load.trees
        return more

    # -- what is wrong on disk --------------------------------------------------------------------

    def repair(self, key: bytes, newest: bytes | None, on_done: OnCommit) -> None:
        """Store the entry that a key should have in its newest state.

        Raises:
            Overloaded: too much waits for the disk.
        """
        digest = state_digest(key, newest)
        partition = self._partition_of(key)
        self._engine.commit((entry_for(self.index.storage_key(key), key, digest),), on_done)
        self.unload([partition])

    def remove(self, entry: TreeEntry, on_done: OnCommit) -> None:
        """Remove an unreadable entry whose key is unknown.

        Raises:
            Overloaded: too much waits for the disk.
        """
        self._engine.commit((DeleteRow(Table.TREES, entry.storage_key),), on_done)
        self.unload([entry.partition])

    def mark_complete(self, on_done: OnCommit) -> None:
        """Note on the disk that every object has its entry.

        Raises:
            Overloaded: too much waits for the disk.
        """
        self._engine.commit((PutRow(Table.META, _COMPLETE_MARK, _COMPLETE_VERSION),), on_done)
        self.complete = True

    def take_suspects(self) -> dict[int, list[bytes] | None]:
        """Take the keys to recheck, by partition. None means the whole partition."""
        suspects, self._suspects = self._suspects, {}
        return {partition: _keys_at(storage_keys) for partition, storage_keys in suspects.items()}

    def check_later(self, key: bytes, state: bytes | None) -> None:
        """Schedule a recheck of a key's entry, unless it matches this durable state.

        Raises:
            StorageError: the disk cannot be read.
        """
        if not self.index.is_right(key, state):
            self.mark_suspect(partition_prefix(self._partition_of(key)) + key)

    def recheck(self, partitions: Iterable[int]) -> None:
        """Have all entries of these partitions checked."""
        for partition in partitions:
            self.mark_suspect(partition_prefix(partition))

    def _toggle(self, trees: _Trees, key: bytes, position: int, digest: int) -> None:
        for prefix in self._shared:
            if key.startswith(prefix):
                if prefix not in trees.shares:
                    trees.shares[prefix] = HashTree(self._leaves)
                trees.shares[prefix].toggle(position, digest)
        tree = trees.get(n := self.n_of(key))
        if tree is None:
            tree = trees[n] = HashTree(self._leaves)
        tree.toggle(position, digest)


def _keys_at(storage_keys: Collection[bytes]) -> list[bytes] | None:
    """The keys for these storage keys; None if there are too many, or one is truncated."""
    keys = [p[PARTITION_BYTES:] for p in storage_keys if PARTITION_BYTES < len(p) < KEY_BYTES_MAX]
    return keys if len(keys) == len(storage_keys) <= _DOUBTS_MAX else None

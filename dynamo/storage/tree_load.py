"""Builds the hash trees of a partition from their index, one page at a time, while writes go on.

This is right because:

1. A load begins with an empty commit, the barrier. Batches become durable in order, so all changes
   from before the load are on the disk once the barrier is.
2. A change during the load, at a storage key that was read already, is applied to the trees at
   once.
3. A change during the load, at a storage key that was not read yet, is noted. Its digest is used
   instead of the entry that will be read there.

For example, a load has read the index up to key M. A write of C, before M, updates the trees at
once. A write of T, after M, is noted, and the load skips T's entry.
"""

from collections.abc import Callable

from dynamo.errors import Corrupted
from dynamo.storage.records import partition_prefix
from dynamo.storage.tree_index import TreeIndex
from dynamo.storage.tree_snapshots import PartitionTrees

Toggle = Callable[[PartitionTrees, bytes, int, int, int], None]
"""Updates a key in hash trees. Arguments: trees, key, position, old XOR new digest, new digest."""


class PartitionTreeBuilder:
    """Builds one partition's hash trees from the index, page by page. Keys are encoded.

    Attributes:
        trees: made of what was read so far.
    """

    def __init__(self, index: TreeIndex, partition: int, toggle: Toggle) -> None:
        self.trees = PartitionTrees()
        self._index = index
        self._partition = partition
        self._toggle = toggle
        self._last = partition_prefix(partition)  # the last storage key that was read
        # Storage keys that changed before they were read, with key, position and new digest.
        self._changed: dict[bytes, tuple[bytes, int, int]] = {}

    def apply_concurrent_write(
        self, storage_key: bytes, key: bytes, position: int, toggled: int, digest: int
    ) -> None:
        """Apply a newly queued write to the trees.

        If the index has not been read up to its key yet, the write is applied at the end instead.
        """
        if storage_key > self._last:
            self._changed[storage_key] = key, position, digest
        else:
            self._toggle(self.trees, key, position, toggled, digest)

    def read_page(self, limit: int) -> bool:
        """Read the next entries; returns whether more follow. If not, the trees are complete.

        Raises:
            Corrupted: an entry is damaged.
            StorageError: the disk cannot be read.
        """
        entries, more = self._index.page(self._partition, self._last, limit)
        for entry in entries:
            self._last, key, digest = entry
            if self._last in self._changed:
                continue
            if key is None or digest is None:
                raise Corrupted(
                    f"hash tree index of partition {self._partition} contains a damaged entry"
                )
            self._toggle(self.trees, key, entry.position, digest, digest)
        if not more:
            for key, position, digest in self._changed.values():
                self._toggle(self.trees, key, position, digest, digest)
        return more

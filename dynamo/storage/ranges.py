"""Drops a partition, or one bucket within it, in storage order without reading the objects.

Each page is one commit, with all that the other tables hold of its objects. So a drop can stop or
crash after any page, and leaves a store that is consistent.
"""

from typing import Final, NamedTuple

from dynamo.storage.engine import OnCommit
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import (
    PARTITION_BYTES,
    next_storage_key,
    partition_prefix,
    prefix_range_end,
)
from dynamo.storage.trees import MerkleTrees

DROP_KEYS_MAX: Final = 256
"""The most keys dropped in one commit. They take the event loop about 1.5 ms."""


class StorageKeyRange(NamedTuple):
    """The storage keys of objects from `start` to before `stop`; b"": to the end of the table."""

    start: bytes
    stop: bytes


def range_with_prefix(prefix: bytes) -> StorageKeyRange:
    """The storage keys that begin with a prefix."""
    return StorageKeyRange(prefix, prefix_range_end(prefix) or b"")


class DroppedPage(NamedTuple):
    """The result of `drop_page_of_objects`.

    Attributes:
        keys: how many keys are removed.
        kept: how many keys stay, because they are being changed or are damaged.
        rest: the range that is still to be dropped; None if the page is empty.
    """

    keys: int
    kept: int
    rest: StorageKeyRange | None


def drop_page_of_objects(
    objects: ObjectStore, trees: MerkleTrees, storage_keys: StorageKeyRange, on_done: OnCommit
) -> DroppedPage:
    """Drop the first durable objects of a range within one partition.

    `on_done` is called once they are durably gone.

    Raises:
        Overloaded: the disk write queue is full; nothing was removed.
        StorageError: the disk cannot be read.
    """
    partition = int.from_bytes(storage_keys.start[:PARTITION_BYTES])
    # Deleting needs free space too, and on a full disk only a small batch may fit.
    limit = DROP_KEYS_MAX if objects.has_free_space else 1
    found = objects.storage_keys_between(storage_keys.start, storage_keys.stop or None, limit)
    keys = objects.keys_at(found)
    rows = zip(keys, trees.index.digests_in_partition(partition, keys), strict=True)
    digests = {key: digest for key, digest in rows if digest}
    if len(digests) < len(keys):
        for key in keys:
            if key in digests:
                continue
            if key in objects.large:  # the scrubber reads these one at a time
                trees.mark_suspect(partition_prefix(partition) + key)
            else:
                trees.recheck_entry_if_stale(key, objects.get(key))
    dropped = objects.drop_unread_objects(digests, on_done)
    rest = StorageKeyRange(next_storage_key(found[-1]), storage_keys.stop) if found else None
    return DroppedPage(dropped, len(found) - dropped, rest)

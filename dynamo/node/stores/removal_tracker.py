"""Records when values were removed from this node, for every key and partition.

A node that now holds a tombstone, or nothing, may have held a value a minute ago. The node
therefore records the time of every removal: when a value is deleted, replaced by an expiring value,
moved to another node or lost; when a hint is delivered; and when a write is relayed or made without
a local copy. A key whose state waits in memory for a slow link counts as being removed all the
while.

Keys are hashed into 2^21 slots in memory. If two keys collide, the older removal looks more recent
than it was, and that key's tombstone is collected slightly later.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from mmap import mmap
from typing import Final, NamedTuple

import mmh3

from dynamo.storage.records import storage_key_of

SLOTS: Final = 2**21
"""The size of the hash table of removal times: 8 MiB, of which only used pages take memory.

At 3,000 deletes per second, 12% of the keys share a slot with another delete within the 90 seconds
that a tombstone must wait, which delays their collection.
"""

_SLOT_BYTES = 4
_PARTITION_BYTES = 2


class ProcessTimestamp(NamedTuple):
    """A moment on the clock of one process.

    Attributes:
        process: a random number that identifies the process.
        clock_ms: the time on its clock.
    """

    process: int
    clock_ms: int


class RemovalTracker:
    """Records when values were removed from this node, so that tombstones are not purged too soon.

    A *storage key* is the partition followed by the encoded key.

    Attributes:
        process: a random number that identifies this process.
    """

    def __init__(
        self,
        clock_s: Callable[[], float],
        partition_of: Callable[[bytes], int],
        *,
        partitions: int,
        process: int,
    ) -> None:
        """Create an empty tracker.

        Args:
            clock_s: the loop's clock.
            partition_of: returns the partition of an encoded key.
            partitions: number of partitions.
            process: a random number, which no other process should have.
        """
        self.process = process
        self._clock_s = clock_s
        self._partition_of = partition_of
        # The time of the last removal, by hash slot and by partition, in seconds rounded down.
        self._slots = memoryview(mmap(-1, SLOTS * _SLOT_BYTES)).cast("I")
        self._partitions = [0] * partitions
        self._hints: Counter[int] = Counter()
        self._has_unknown_hints = False
        self._in_transit: Counter[bytes] = Counter()  # by storage key
        self._in_transit_recorded_s = 0

    def now(self) -> ProcessTimestamp:
        """The current time on this process's clock, with the number that identifies the process."""
        return ProcessTimestamp(self.process, int(self._clock_s() * 1000))

    # -- records ---------------------------------------------------------------------------------

    def record_removal(self, storage_key: bytes) -> None:
        """Record that a value at a storage key was removed just now."""
        now_s = int(self._clock_s())
        self._slots[mmh3.hash(storage_key) % SLOTS] = now_s
        self._partitions[int.from_bytes(storage_key[:_PARTITION_BYTES], "big")] = now_s

    def record_key_removal(self, key: bytes) -> None:
        """Record that a value of an encoded key was removed just now."""
        self.record_removal(self._storage_key(key))

    def record_hint_change(self, key: bytes, change: int) -> None:
        """Record that a key's hint was stored (`change` 1), is being removed (0) or is gone (-1).

        The key is b"" if it is unknown. A removal is recorded before it begins, because the hint
        may be gone from the disk before the commit is reported.
        """
        if not key:
            self._has_unknown_hints = True
            return
        partition = self._partition_of(key)
        self._hints[partition] += change
        if change <= 0:
            self.record_removal(storage_key_of(partition.to_bytes(_PARTITION_BYTES, "big"), key))

    def record_keys_in_transit(self, keys: Iterable[bytes], change: int) -> None:
        """Record that a message with these keys has begun to wait (1), or has ended (-1)."""
        for key in keys:
            storage_key = self._storage_key(key)
            self.record_removal(storage_key)
            self._in_transit[storage_key] += change
            if not self._in_transit[storage_key]:
                del self._in_transit[storage_key]

    def _record_keys_in_transit_again(self) -> None:
        now_s = int(self._clock_s())
        if now_s == self._in_transit_recorded_s:
            return
        self._in_transit_recorded_s = now_s
        for storage_key in self._in_transit:
            self.record_removal(storage_key)

    # -- queries ---------------------------------------------------------------------------------

    def recently_removed_keys(
        self, storage_keys: Iterable[bytes], since: ProcessTimestamp
    ) -> set[bytes]:
        """The storage keys at which a value may have been removed after the moment `since`."""
        if since.process != self.process:
            return set(storage_keys)
        if self._in_transit:
            self._record_keys_in_transit_again()
        slots = self._slots
        since_s = since.clock_ms // 1000
        return {
            storage_key
            for storage_key in storage_keys
            if slots[mmh3.hash(storage_key) % SLOTS] >= since_s
        }

    def has_no_removal_since(self, partition: int, since: ProcessTimestamp) -> bool:
        """Whether no value in a partition was removed after the moment `since`."""
        if self._in_transit:
            self._record_keys_in_transit_again()
        return (
            since.process == self.process and self._partitions[partition] < since.clock_ms // 1000
        )

    def may_have_hints(self, partition: int) -> bool:
        """Whether there may be hints in a partition, including those that are being stored."""
        return self._has_unknown_hints or self._hints[partition] > 0

    def _storage_key(self, key: bytes) -> bytes:
        return storage_key_of(self._partition_of(key).to_bytes(_PARTITION_BYTES, "big"), key)

"""Takes a new actor (vector clock id) before writing a key whose local copy may have been dropped.

Under the old actor, the write would supersede that actor's earlier values of the key, which still
exist on other nodes (`core/versioning/actors.py`).
Objects are dropped unread, so it is unknown which of them had this actor's dots. Renewing the actor
for each dropped page would add an entry to the clock of every busy key each time. So this remembers
the buckets and partitions in which objects were dropped, and renews the actor only before a write
to one of them, which happens if the partition has moved back.
"""

from collections.abc import Callable
from typing import Final

from dynamo.core.ids import TAG_START, generation_prefix
from dynamo.storage.records import PARTITION_BYTES

BUCKETS_MAX: Final = 2**16
"""The most (partition, bucket) pairs to remember, about 7 MB with short names.

Beyond that, the actor is renewed.
"""


class DroppedBuckets:
    """The buckets with dropped objects since the actor was last renewed. Keys are encoded.

    Attributes:
        count: the number of (partition, bucket) pairs.
    """

    def __init__(self, renew: Callable[[], None]) -> None:
        self._renew = renew
        self._by_partition: dict[bytes, set[bytes]] = {}
        self.count = 0
        self._last: tuple[bytes, ...] = ()  # the storage key prefix of the last bucket added

    def add(self, storage_key: bytes, key: bytes) -> None:
        """Remember the partition and bucket of an object that is being dropped."""
        # Skip an object of the same bucket as the last one. A tag after that prefix marks a key
        # written after a flush of the bucket, which counts as another bucket.
        if storage_key.startswith(self._last) and not storage_key.startswith(
            TAG_START, len(self._last[0])
        ):
            return
        partition = storage_key[:PARTITION_BYTES]
        bucket = generation_prefix(key)
        self._last = (partition + bucket,)
        if bucket not in (buckets := self._by_partition.setdefault(partition, set())):
            buckets.add(bucket)
            self.count += 1
            if self.count > BUCKETS_MAX:
                self._renew_actor()

    def before_write(self, storage_key: bytes, key: bytes) -> None:
        """Renew the actor (vector clock id) if this key's bucket has had objects dropped here.

        Only drops in the key's partition count. To be called before the key is written.
        """
        buckets = self._by_partition.get(storage_key[:PARTITION_BYTES])
        if buckets and generation_prefix(key) in buckets:
            self._renew_actor()

    def _renew_actor(self) -> None:
        self._renew()
        self._by_partition.clear()
        self._last = ()
        self.count = 0

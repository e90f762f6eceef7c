"""Collects expired keys like tombstones (`collector.py`), and counts those that remain."""

from collections.abc import Mapping, Sequence
from typing import Final

from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.reports.tombstones import ExpiredKeys
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.node.part import Job
from dynamo.node.tombstones.collector import SWITCHED_OFF, TombstoneCollector

PAUSE_S_MIN: Final = 5.0
PAUSE_S_MAX: Final = 60.0
ENTRIES_PER_PAUSE_S: Final = 20_000
"""Scans read every key with a TTL, so their pause grows by a second per this many such keys."""

COUNTED_ENTRIES: Final = 20_000
"""If more keys than this have a TTL, the number of expired ones is estimated from a sample."""

SKIPS_MAX: Final = 12
"""How many scans in a row may be skipped because no key is known to have expired.

The earliest known expiry can be wrong, since a scan misses entries that are still being committed.
"""


class ExpiredKeyCollector(TombstoneCollector):
    """Collects the expired keys of the partitions that this node owns.

    Attributes:
        waiting: the expired copies that the last scan found here, whichever node must collect them.
    """

    waiting = ExpiredKeys()
    _skips = 0

    def jobs(self) -> Mapping[str, Job]:
        return {"expired keys": self.scan_and_sleep}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "expiring_keys",
                "keys with a TTL, including expired keys",
                lambda: self.tombstone_count,
            ),
            Gauge(
                "expired_keys_waiting",
                "expired keys awaiting garbage collection",
                lambda: self.waiting.keys,
            ),
            Gauge(
                "expired_bytes_waiting",
                "total size of the expired keys awaiting garbage collection",
                lambda: self.waiting.size_bytes,
            ),
        ]

    def _pause_s(self) -> float:
        return min(max(self.tombstone_count / ENTRIES_PER_PAUSE_S, PAUSE_S_MIN), PAUSE_S_MAX)

    async def scan(self) -> None:
        """Collect the expired keys that all nodes confirm, and count the remaining ones.

        Raises:
            StorageError: the disk cannot be read.
        """
        if self._cluster_ms() < self._store.earliest_ms and self._skips < SKIPS_MAX:
            self._skips += 1
            return
        self._skips = 0
        self._store.earliest_ms = NEVER_MS
        if self._collects:
            await super().scan()
        self.waiting = await self._count_waiting()

    async def _count_waiting(self) -> ExpiredKeys:
        partitions = (
            await self._steps.read_items(self._store.partitions_with_entries())
            if self.tombstone_count
            else []
        )
        sample = partitions[:: 1 + self.tombstone_count // COUNTED_ENTRIES]
        keys = size_bytes = 0
        async for _, expired in self._paced(sample):
            keys += len(expired.rows)
            size_bytes += expired.size_bytes
        if not keys:
            return ExpiredKeys()
        return ExpiredKeys(
            keys=keys * len(partitions) // len(sample),
            size_bytes=size_bytes * len(partitions) // len(sample),
            obstacle=self._obstacle() if self._collects else SWITCHED_OFF,
        )

    def _due_ms(self) -> int:
        return self._cluster_ms()

    def _count_collected(self, keys: int) -> None:
        self._counters.expired_keys_collected += keys

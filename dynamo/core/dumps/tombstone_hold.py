"""Pauses tombstone collection while a restore may bring missing keys back.

A restore keeps the deletes that are later than its start, but only a tombstone has that time.
Once it was collected, the key would look like one that was deleted earlier, and would be restored.

The pause is a lease in one gossip record, so that an abandoned restore does not fill the disks.
Its version is the end of the pause, and its body is the start. Each request extends it.
Every node obeys it, because the collector of a shared bucket may be in another region.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from dynamo.core.cluster.gossip_records import BACKUP, GossipRecord

_NAME: Final = BACKUP + b"holding tombstones"
_TIME_BYTES: Final = 8

HOLD_MS: Final = 300_000
RENEWAL_MS: Final = 60_000


class TombstoneHold(NamedTuple):
    """The latest interval of cluster time in which no deleted or expired key is collected."""

    since_ms: int = 0
    until_ms: int = 0

    @staticmethod
    def read(get_gossip_record: Callable[[bytes], GossipRecord | None]) -> "TombstoneHold":
        """The hold that a node knows of; an empty interval if there has never been one."""
        record = get_gossip_record(_NAME) or GossipRecord(_NAME, b"", b"")
        return TombstoneHold(int.from_bytes(record.body), int.from_bytes(record.version))

    def is_active(self, now_ms: int) -> bool:
        """Whether collection is paused."""
        return now_ms < self.until_ms

    def continues(self, since_ms: int) -> bool:
        """Whether there is no gap between this hold and the one that started at `since_ms`.

        Two nodes may start a hold at the same time, but each hold lasts at least `HOLD_MS`.
        """
        return self.since_ms < since_ms + HOLD_MS

    def extended(self, now_ms: int) -> "TombstoneHold":
        """The hold after a request. It changes at most once a minute."""
        if now_ms + HOLD_MS - self.until_ms < RENEWAL_MS:
            return self
        return TombstoneHold(self.since_ms if self.is_active(now_ms) else now_ms, now_ms + HOLD_MS)

    def to_gossip_record(self) -> GossipRecord:
        """The hold as a gossip record to gossip."""
        return GossipRecord(
            _NAME, self.until_ms.to_bytes(_TIME_BYTES), self.since_ms.to_bytes(_TIME_BYTES)
        )

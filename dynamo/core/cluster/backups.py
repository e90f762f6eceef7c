"""Decides whether per-node backups are close enough in time to restore a cluster from them.

Between the backups of two nodes, a key may move from the node that is backed up later to the other
one, or it may be deleted and its tombstone collected. Restoring both backups would then lose or
resurrect the key. A node therefore retains the copies and tombstones that it has handed off for at
least `backup_window_s`. A set of backups is compatible if none of them contains a change made more
than `backup_window_s` after another one began.

Each restored node gossips the time at which the data in its backup last changed. The latest time
wins.
"""

from typing import Annotated, Final

import msgspec

from dynamo.core.cluster.gossip_records import BACKUP, GossipRecord

NAME: Final = BACKUP + b"ackup"
"""The name of the gossip record that records the last write in the newest restored backup."""

_Instant = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
_INSTANT_BYTES: Final = 8


def backup_window_s(stragglers_s_max: float) -> float:
    """The longest allowed time between the backups of a cluster's nodes.

    `stragglers_s_max` is the time after which no message has an effect. The result is about one
    waiting period of the tombstone collector (`node/tombstones/collector.py`).
    """
    return 3 * stragglers_s_max


class BackupInterval(msgspec.Struct, frozen=True, kw_only=True):
    """The wall-clock interval in which a node's data was equal to its backup.

    Attributes:
        changed_at_ms: the last write before the backup.
        made_at_ms: when the backup began.
    """

    changed_at_ms: _Instant
    made_at_ms: _Instant

    def to_gossip_record(self) -> GossipRecord:
        """The time of the last change, as a gossip record to gossip to the other restored nodes."""
        return GossipRecord(NAME, self.changed_at_ms.to_bytes(_INSTANT_BYTES, "big"), b"")

    def gap_to_newest_backup_s(self, newest: GossipRecord) -> float:
        """Seconds from the start of this backup to the last write in the `newest` backup."""
        return (int.from_bytes(newest.version[:_INSTANT_BYTES], "big") - self.made_at_ms) / 1000

"""Records the unfinished restores, so that running the same command again continues one.

A restore keeps the changes that follow its start. Without the record, a second run after an
interruption would begin later, and undo the writes and deletes that the first run had to keep.

Gossip records are never forgotten, so the records reuse a fixed number of records, called slots.
The body of a slot is the time at which a restore began, a hash of the generations of its buckets at
that time, and its ID. It is empty once the restore has ended.
"""

import hashlib
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.core.cluster.gossip_records import BACKUP, GossipRecord
from dynamo.core.regions.region_config import prefixes_overlap
from dynamo.features.dumps.rules.contents import RestoreKeysRequest, encode

_NAME_START: Final = BACKUP + b"rolling back/"
_SLOTS: Final = 256
_NUMBER_BYTES: Final = 8
_HASH_BYTES: Final = 16


class RestoreRecord:
    """The record of the restores of one dump with one selection of keys."""

    def __init__(
        self,
        get_gossip_record: Callable[[bytes], GossipRecord | None],
        request: RestoreKeysRequest,
        generations: Mapping[bytes, int],
    ) -> None:
        """`generations` has the current generation of each encoded bucket that was ever flushed."""
        selected = [
            (bucket, number)
            for bucket, number in sorted(generations.items())
            if number and prefixes_overlap(bucket, request.key_prefix)
        ]
        self._generations_hash = _hash_of(selected)
        names = request.origin.name, request.origin.born_ms, request.dumped_ms, request.selection_id
        # A roll-back does not continue another kind of restore, whose start may be long ago.
        self._id = _hash_of(names if request.roll_back else (*names, "merge"))
        # The order depends on the ID, so that simultaneous restores prefer different slots.
        slots = [_NAME_START + bytes([(self._id[0] + at) % _SLOTS]) for at in range(_SLOTS)]
        self._slots = [get_gossip_record(name) or GossipRecord(name, b"", b"") for name in slots]
        self._own = [slot for slot in self._slots if slot.body.endswith(self._id)]

    @property
    def began_ms(self) -> int | None:
        """When the unfinished restore began, or None if there is none."""
        return min((int.from_bytes(slot.body[:_NUMBER_BYTES]) for slot in self._own), default=None)

    @property
    def predates_flush(self) -> bool:
        """Whether a selected bucket has been flushed since the unfinished restore began."""
        return not all(slot.body.endswith(self._generations_hash + self._id) for slot in self._own)

    def beginning_gossip_record(self, began_ms: int) -> GossipRecord:
        """The record that records a new restore in a free slot, or else in the oldest one."""
        slot = min(self._slots, key=lambda one: one.body)
        return _next_version(
            slot, began_ms.to_bytes(_NUMBER_BYTES) + self._generations_hash + self._id
        )

    def ending_gossip_records(self) -> list[GossipRecord]:
        """The gossip records that record the end of the restore."""
        return [_next_version(slot, b"") for slot in self._own]


def _hash_of(value: object) -> bytes:
    return hashlib.blake2b(encode(value), digest_size=_HASH_BYTES).digest()


def _next_version(slot: GossipRecord, body: bytes) -> GossipRecord:
    number = int.from_bytes(slot.version[:_NUMBER_BYTES]) + 1
    return GossipRecord(slot.name, number.to_bytes(_NUMBER_BYTES), body)

"""Bounds the memory that a faulty peer can fill with gossip records.

The limits that users see are enforced when they request a change. Nodes that were cut off from each
other may each have accepted that much, and must still converge, so these bounds are several times
higher. Each kind of record has its own, so the order in which the kinds arrive does not matter.
"""

from collections import Counter
from typing import Final

from dynamo.core.cluster.gossip_records import GENERATION, KINDS, MEMBER, PROPERTIES
from dynamo.errors import Overloaded

RECORDS_MAX: Final = 16_384
BYTES_MAX: Final = 64 * 2**20

_HISTORY_BOUNDS: Final = dict.fromkeys((GENERATION, MEMBER, PROPERTIES), (400_000, 256 * 2**20))


class GossipRecordBudget:
    """The number and total size of the records of each kind. Unknown kinds count as one kind."""

    def __init__(self) -> None:
        self._records = Counter[bytes]()
        self._bytes = Counter[bytes]()

    def check(self, kind: bytes, records: int, growth_bytes: int) -> None:
        """Raise `Overloaded` unless the gossip records of this kind may grow by so much."""
        kind = kind if kind in KINDS else b""
        records_max, bytes_max = _HISTORY_BOUNDS.get(kind, (RECORDS_MAX, BYTES_MAX))
        has_too_many = records > 0 and self._records[kind] + records > records_max
        if has_too_many or (growth_bytes > 0 and self._bytes[kind] + growth_bytes > bytes_max):
            raise Overloaded(
                f"cluster metadata is full: there are already {self._records[kind]} records of"
                f" this kind, with {self._bytes[kind]} bytes"
            )

    def add(self, kind: bytes, records: int, growth_bytes: int) -> None:
        """Count gossip records that were accepted."""
        kind = kind if kind in KINDS else b""
        self._records[kind] += records
        self._bytes[kind] += growth_bytes

"""The on-disk format of hints: records, delivery order rows and the ledger.

    HINTS        target | partition | encoded key  ->  sequence | since | hinted at | state
    HINT_ORDER   target | sequence                 ->  since | hinted at | size | encoded key
    META         "hints"                           ->  stored | delivered | superseded | expired

A target is its name with the name's length before it, so that all hints for one node are one range
in either table, and so are those of one partition in `HINTS`. A partition has 2 bytes, any other
number 8. Each record has exactly one row, and both carry a checksum.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate
from struct import Struct
from typing import Final, NamedTuple

import msgspec

from dynamo.core.ids import NodeId
from dynamo.errors import Corrupted
from dynamo.storage.engine import DeleteRow, Operation, PutRow
from dynamo.storage.records import (
    PARTITION_BYTES,
    partition_prefix,
    seal,
    storage_key_of,
    unseal,
    unseal_large_record,
)
from dynamo.storage.tables import Table

LEDGER_STORAGE_KEY: Final = b"hints"

_SEQUENCE_BYTES = 8
_HEAD = Struct(">QQQ")
_ROW = Struct(">QQQ")
_LEDGER = Struct(">QQQQ")


class HintRow(msgspec.Struct, frozen=True, order=True, gc=False):
    """A hint without its state.

    Attributes:
        target: the node that the hint is for.
        sequence: its position in the order of delivery; unique. A write that is joined to a
            hint moves it behind the hints of earlier commits.
        since: the sequence number of the first write that was merged into this hint.
        hinted_at_ms: when the last write in it came, by the wall clock.
        size_bytes: the size of the key and the state together.
        key: the encoded key.
    """

    target: NodeId
    sequence: int
    since: int
    hinted_at_ms: int
    size_bytes: int
    key: bytes


def first_rows_within(rows: Sequence[HintRow], bytes_max: int) -> Sequence[HintRow]:
    """The first rows whose hints fit into `bytes_max` together, but at least one."""
    sizes_bytes = list(accumulate(row.size_bytes for row in rows))
    return rows[: max(bisect_right(sizes_bytes, bytes_max), 1)]


class HintCounts(NamedTuple):
    """Hint outcomes since the data directory was created. Stored on disk as the *ledger*.

    In every state of the disk, stored = delivered + superseded + expired + the hints held now.

    Attributes:
        stored: writes kept for another node, except those that an existing hint already covered.
        delivered: hints that their target has confirmed to hold durably.
        superseded: hints to which a later write for the same target and key was joined.
        expired: hints that were dropped undelivered, because other replicas hold the same or
            because they were unreadable.
    """

    stored: int = 0
    delivered: int = 0
    superseded: int = 0
    expired: int = 0

    def plus(self, more: Counter[str]) -> "HintCounts":
        """These counts plus increments, which are given by field name."""
        return HintCounts(
            *[count + more[name] for name, count in zip(self._fields, self, strict=True)]
        )


@lru_cache(maxsize=256)
def target_prefix(target: NodeId) -> bytes:
    """What the storage keys of a target's hints begin with, in either table."""
    name = target.encode()
    return bytes([len(name)]) + name


@lru_cache(maxsize=4096)
def hint_prefix(target: NodeId, partition: int) -> bytes:
    """What the storage keys of a target's hints in one partition begin with."""
    return target_prefix(target) + partition_prefix(partition)


def hint_storage_key(target: NodeId, partition: int, key: bytes) -> bytes:
    """The storage key of a hint's record."""
    return storage_key_of(hint_prefix(target, partition), key)


def order_row_storage_key(target: NodeId, sequence: int) -> bytes:
    """The storage key of a hint's row in the delivery order (`Table.HINT_ORDER`)."""
    return target_prefix(target) + sequence.to_bytes(_SEQUENCE_BYTES, "big")


def seal_hint(storage_key: bytes, row: HintRow, state: bytes) -> bytes:
    """The record of a hint, to be stored at `storage_key`."""
    head = _HEAD.pack(row.sequence, row.since, row.hinted_at_ms)
    return seal(storage_key, row.key, head + state)


def unseal_hint(storage_key: bytes, record: bytes) -> tuple[HintRow, bytes]:
    """A hint and its state, from the record found at `storage_key`.

    Raises:
        Corrupted: it is unreadable.
    """
    name_end = 1 + storage_key[0]
    key, payload = unseal(storage_key, name_end + PARTITION_BYTES, record)
    sequence, since, hinted_at_ms = _HEAD.unpack_from(payload)
    state = payload[_HEAD.size :]
    target = NodeId(storage_key[1:name_end].decode())
    size_bytes = len(key) + len(state)
    return HintRow(target, sequence, since, hinted_at_ms, size_bytes, key), state


def unseal_large_hint(storage_key: bytes, record: bytes | memoryview) -> tuple[int, bytes] | None:
    """A hint's sequence number and state, for use in a thread; None if it is unreadable."""
    found = unseal_large_record(storage_key, 1 + storage_key[0] + PARTITION_BYTES, record)
    if found is None:
        return None
    _, payload = found
    return _HEAD.unpack_from(payload)[0], payload[_HEAD.size :]


def seal_order_row(row: HintRow) -> bytes:
    """Encode a hint's row in the delivery order (`Table.HINT_ORDER`), with a checksum."""
    payload = _ROW.pack(row.since, row.hinted_at_ms, row.size_bytes) + row.key
    return seal(order_row_storage_key(row.target, row.sequence), b"", payload)


def unseal_order_row(storage_key: bytes, sealed: bytes) -> HintRow:
    """A hint without its state, from the row found at `storage_key`.

    Raises:
        Corrupted: it is unreadable.
    """
    _, payload = unseal(storage_key, len(storage_key), sealed)
    since, hinted_at_ms, size_bytes = _ROW.unpack_from(payload)
    target, sequence = split_order_row_key(storage_key)
    return HintRow(target, sequence, since, hinted_at_ms, size_bytes, payload[_ROW.size :])


def split_order_row_key(storage_key: bytes) -> tuple[NodeId, int]:
    """Target and sequence of the row at `storage_key`."""
    target = NodeId(storage_key[1:-_SEQUENCE_BYTES].decode())
    return target, int.from_bytes(storage_key[-_SEQUENCE_BYTES:], "big")


def replace_hint_operations(
    storage_key: bytes, before: HintRow | None, after: HintRow | None, state: bytes
) -> list[Operation]:
    """The operations that replace the hint `before` by `after`. None means no hint."""
    operations: list[Operation] = []
    if before is not None:
        operations.append(
            DeleteRow(Table.HINT_ORDER, order_row_storage_key(before.target, before.sequence))
        )
    if after is None:
        operations.append(DeleteRow(Table.HINTS, storage_key))
    else:
        operations.append(PutRow(Table.HINTS, storage_key, seal_hint(storage_key, after, state)))
        row = seal_order_row(after)
        operations.append(
            PutRow(Table.HINT_ORDER, order_row_storage_key(after.target, after.sequence), row)
        )
    return operations


def seal_hint_counts(counts: HintCounts) -> bytes:
    """Encode the hint counts for the disk, with a checksum."""
    return seal(LEDGER_STORAGE_KEY, b"", _LEDGER.pack(*counts))


def unseal_hint_counts(sealed: bytes | None, *, held: int) -> HintCounts:
    """Decode the stored hint counts.

    If they are missing or damaged, returns new counts in which `held` hints are stored.
    """
    try:
        if sealed is not None:
            return HintCounts(*_LEDGER.unpack(unseal(LEDGER_STORAGE_KEY, 0, sealed)[1]))
    except Corrupted:
        pass
    return HintCounts(stored=held)

"""Repairs hints whose record, or whose row in the delivery order, is unreadable.

A record names the sequence of its row, and a row the key of its record. So when one of them is
unreadable, its other half is found by reading all rows or all records for the target. That takes
about a second for half a million hints, and it is hardly ever needed.
"""

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from dynamo.core.ids import NodeId
from dynamo.errors import Corrupted
from dynamo.storage.engine import DeleteRow, Engine, Operation, PutRow
from dynamo.storage.hints.hint_format import (
    HintRow,
    order_row_storage_key,
    seal_order_row,
    split_order_row_key,
    target_prefix,
    unseal_hint,
    unseal_order_row,
)
from dynamo.storage.pages import PAGE_BYTES_MAX, rows_after
from dynamo.storage.records import prefix_range_end
from dynamo.storage.tables import Table

_ROWS_AT_ONCE = 256


class RepairedHints(NamedTuple):
    """The result of a repair, after which each hint has both its record and its order row again.

    Attributes:
        operations: what to store.
        gone: the hints that this drops, because their record is unreadable.
        corrupted: how many records and rows were unreadable.
    """

    operations: list[Operation]
    gone: list[HintRow]
    corrupted: int


def plan_hint_repair(
    engine: Engine,
    storage_key_of: Callable[[NodeId, bytes], bytes],
    target: NodeId,
    keys: Collection[bytes],
    sequences: Collection[int],
) -> RepairedHints:
    """Repair one target's corrupt hints.

    Args:
        engine: the storage engine.
        storage_key_of: the storage key of the record for a target and a key.
        target: the node that the hints are for.
        keys: the keys of the unreadable records. Records that are readable by now stay.
        sequences: the sequences of the unreadable rows, treated likewise.

    Raises:
        StorageError: the disk cannot be read.
    """
    records = {storage_key_of(target, key) for key in keys}
    lost = {
        storage_key
        for storage_key in records
        if _is_unreadable(storage_key, engine.get(Table.HINTS, storage_key))
    }
    found: dict[int, HintRow] = {}
    if sequences:
        for storage_key, record in _all(engine, Table.HINTS, target):
            try:
                row, _ = unseal_hint(storage_key, record)
            except Corrupted:
                lost.add(storage_key)
            else:
                if row.sequence in sequences:
                    found[row.sequence] = row
    operations: list[Operation] = [DeleteRow(Table.HINTS, storage_key) for storage_key in lost]
    gone: list[HintRow] = []
    corrupted = len(lost)
    for storage_key, sealed in _all(engine, Table.HINT_ORDER, target):
        try:
            row = unseal_order_row(storage_key, sealed)
        except Corrupted:
            _, sequence = split_order_row_key(storage_key)
            if sequence not in sequences:
                continue
            corrupted += 1
            if sequence in found:
                operations.append(
                    PutRow(Table.HINT_ORDER, storage_key, seal_order_row(found[sequence]))
                )
                continue
            row = HintRow(target, sequence, sequence, 0, 0, b"")
        else:
            if storage_key_of(target, row.key) not in lost:
                continue
        gone.append(row)
        operations.append(DeleteRow(Table.HINT_ORDER, order_row_storage_key(target, row.sequence)))
    return RepairedHints(operations, gone, corrupted)


def _is_unreadable(storage_key: bytes, record: bytes | None) -> bool:
    try:
        if record is not None:
            unseal_hint(storage_key, record)
    except Corrupted:
        return True
    return False


def _all(engine: Engine, table: Table, target: NodeId) -> Iterator[tuple[bytes, bytes]]:
    start = target_prefix(target)
    stop = prefix_range_end(start)
    while rows := rows_after(engine, table, start, stop, _ROWS_AT_ONCE, PAGE_BYTES_MAX):
        yield from rows
        start = rows[-1][0]

"""Repairs hints whose record, or whose row in the delivery order, is unreadable.

A record names the sequence of its row, and a row the key of its record. So when one of them is
unreadable, its other half is found by reading all rows or all records for the target. That takes
about a second for half a million hints, so the search runs in steps of limited size. The hint store
makes no other change until the repair has ended, so all steps see the same hints.
"""

from collections.abc import Callable, Collection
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
_ROW_COST_BYTES = 1024  # added to the size of each row, which limits the rows per step too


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


class HintRepairPlanner:
    """Plans the repair of one target's corrupt hints.

    Attributes:
        target: the node that the hints are for.
        unreadable: the keys of the unreadable records, and the sequences of the unreadable rows.
            Those that are readable by now stay.
    """

    def __init__(
        self,
        engine: Engine,
        storage_key_of: Callable[[NodeId, bytes], bytes],
        target: NodeId,
        unreadable: Collection[bytes | int],
    ) -> None:
        """`storage_key_of` returns the storage key of the record for a target and a key."""
        self.target = target
        self.unreadable = unreadable
        self._engine = engine
        self._storage_key_of = storage_key_of
        self._unchecked_keys = sorted(key for key in unreadable if isinstance(key, bytes))
        self._sequences = {sequence for sequence in unreadable if isinstance(sequence, int)}
        self._tables = [Table.HINTS, Table.HINT_ORDER] if self._sequences else [Table.HINT_ORDER]
        self._after = target_prefix(target)
        self._lost_records: set[bytes] = set()
        self._found: dict[int, HintRow] = {}
        self._row_operations: list[Operation] = []
        self._gone: list[HintRow] = []
        self._corrupted_rows = 0

    def advance(self) -> RepairedHints | None:
        """Read about `PAGE_BYTES_MAX` more. Returns the repair, or None if there is more to read.

        After a `PageMiss`, the next call resumes at the read that was interrupted.

        Raises:
            StorageError: the disk cannot be read.
        """
        free_bytes = PAGE_BYTES_MAX
        while self._tables:
            if free_bytes <= 0:
                return None
            if self._unchecked_keys:
                free_bytes -= self._check_next_key()
            else:
                free_bytes -= self._check_next_page(free_bytes)
        removals = [DeleteRow(Table.HINTS, storage_key) for storage_key in self._lost_records]
        corrupted = len(removals) + self._corrupted_rows
        return RepairedHints([*removals, *self._row_operations], self._gone, corrupted)

    def _check_next_key(self) -> int:
        """Check a record that was reported as unreadable. Returns the cost in bytes."""
        storage_key = self._storage_key_of(self.target, self._unchecked_keys[-1])
        record = self._engine.get(Table.HINTS, storage_key)
        self._unchecked_keys.pop()
        if record is not None:
            self._check_record(storage_key, record)
        return _ROW_COST_BYTES + len(record or b"")

    def _check_next_page(self, bytes_max: int) -> int:
        """Check the next records or order rows. Returns the cost in bytes."""
        table = self._tables[0]
        prefix = target_prefix(self.target)
        stop = prefix_range_end(prefix)
        rows = rows_after(self._engine, table, self._after, stop, _ROWS_AT_ONCE, bytes_max)
        check = self._check_record if table is Table.HINTS else self._check_order_row
        for storage_key, sealed in rows:
            check(storage_key, sealed)
            self._after = storage_key
        if not rows:
            del self._tables[0]
            self._after = prefix
        return sum(_ROW_COST_BYTES + len(sealed) for _, sealed in rows)

    def _check_record(self, storage_key: bytes, record: bytes) -> None:
        try:
            row, _ = unseal_hint(storage_key, record)
        except Corrupted:
            self._lost_records.add(storage_key)
        else:
            if row.sequence in self._sequences:
                self._found[row.sequence] = row

    def _check_order_row(self, storage_key: bytes, sealed: bytes) -> None:
        try:
            row = unseal_order_row(storage_key, sealed)
        except Corrupted:
            _, sequence = split_order_row_key(storage_key)
            if sequence not in self._sequences:
                return
            self._corrupted_rows += 1
            if sequence in self._found:
                restored = seal_order_row(self._found[sequence])
                self._row_operations.append(PutRow(Table.HINT_ORDER, storage_key, restored))
            else:
                self._drop(HintRow(self.target, sequence, sequence, 0, 0, b""))
        else:
            if self._storage_key_of(self.target, row.key) in self._lost_records:
                self._drop(row)

    def _drop(self, row: HintRow) -> None:
        self._gone.append(row)
        storage_key = order_row_storage_key(self.target, row.sequence)
        self._row_operations.append(DeleteRow(Table.HINT_ORDER, storage_key))

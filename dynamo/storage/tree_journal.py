"""The journal of the hash trees: the changes of their index, in the order of their batches.

    storage key  "tree:j" | number (8 bytes)                     in the table `META`
    record       checksum | MessagePack: [storage key, record or nil, XOR of old and new digest]s

In a large store each entry of the index has a page of its own, so a write would cost a page more.
Instead its batch appends one row to the journal, and the entry stays in memory, where reads find
it. A *checkpoint* later stores the entries of a partition together, so that they share pages, and
then a snapshot of its trees (`tree_snapshots.py`). So after a crash at any point:

1. The index is what the disk has of it, with the journal laid over it. An entry is a whole new
   value, so it does no harm if an interrupted checkpoint has stored it already.
2. The trees of a partition are its snapshot, changed by the XORs of all later rows.
3. An XOR is wrong if its old digest was not the one in the index: the batch before has failed, or
   the record was lost. Either leaves a number without a row. Such a *gap* voids all earlier
   snapshots, and trees without a snapshot are built from the index.

For example, write A of a key gets number 7, and write B, which builds on it, number 8. If the disk
refuses A and takes B, a start finds rows 6 and 8, and uses only snapshots from after the gap.
"""

from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from dynamo.errors import Corrupted, Overloaded, StorageError
from dynamo.storage.engine import TREES_PREFIX, DeleteRow, Engine, OnCommit, Operation, PutRow
from dynamo.storage.records import PARTITION_BYTES, next_storage_key, seal, unseal
from dynamo.storage.tables import Table

PREFIX: Final = TREES_PREFIX + b"j"

BEHIND_BYTES_MAX: Final = 48 * 2**20
"""The most journal bytes that may wait for a checkpoint. This bounds the entries in memory."""

_NUMBER_BYTES: Final = 8
_ROW_BYTES: Final = 32
"""What a row takes on the disk besides its record."""

_SECTION_BYTES: Final = PARTITION_BYTES + 1
"""Entries are grouped by this much of their storage keys, so that a scan looks at few of them."""

_PAGE_ROWS: Final = 4096
_PAGE_BYTES: Final = 2**20

IndexChange = tuple[bytes, bytes | None, int]
"""An entry's storage key, its new record (None: removed), and the XOR of old and new digest."""

_Row = tuple[bytes, bytes]

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[IndexChange]).decode


class TreeJournal:
    """The log of changes to the hash trees' index. Entries that the index may lack stay in memory.

    Attributes:
        is_on: changes of the index go to the journal. It is never turned off.
        next_number: the sequence number of the next journal row.
        valid_from: the first row number after the last skipped number. Hash tree snapshots from
            before that row are invalid.
        new_bytes: the size of the rows that no checkpoint has begun to copy into the index.
        is_damaged: a row was unreadable at startup, so any index entry may be out of date.
    """

    def __init__(self, engine: Engine) -> None:
        self.is_on = False
        self.next_number = self.valid_from = 0
        self.new_bytes = 0
        self.is_damaged = False
        self._engine = engine
        self._sections: dict[bytes, dict[bytes, bytes | None]] = {}

    # -- rows ------------------------------------------------------------------------------------

    def make_row(self, changes: Sequence[IndexChange]) -> tuple[PutRow, Callable[[], OnCommit]]:
        """Build the next journal row, and the callback for when its batch is queued.

        See `DerivedTable` for the callback. Raises `Overloaded` while too many rows wait for a
        checkpoint, so that the checkpoint has the disk to itself.
        """
        if self.new_bytes > BEHIND_BYTES_MAX:
            raise Overloaded("the disk cannot keep up with the write rate; try again later")
        storage_key = journal_row_key(self.next_number)
        record = seal(storage_key, b"", _encode(changes))
        return PutRow(Table.META, storage_key, record), partial(self._queued, changes, len(record))

    def _queued(self, changes: Sequence[IndexChange], size_bytes: int) -> OnCommit:
        self.next_number += 1
        self.new_bytes += size_bytes + _ROW_BYTES
        return partial(self._remember, changes)

    def commit(self, changes: Sequence[IndexChange], on_done: OnCommit) -> None:
        """Store these index changes as a journal row in their own batch. Raises `Overloaded`."""

        def ended(error: StorageError | None) -> None:
            remember(error)
            on_done(error)

        row, on_queued = self.make_row(changes)
        self._engine.commit((row,), ended)
        remember = on_queued()

    def invalidate_snapshots(self) -> None:
        """Invalidate all stored hash tree snapshots, by skipping a row number of the journal."""
        self.next_number += 1
        self.valid_from = self.next_number

    def replay(self, firsts: Sequence[int]) -> dict[int, list[IndexChange]]:
        """Read the journal at startup, and keep the entries that the index may lack in memory.

        Args:
            firsts: for each partition, the number of the first row that its snapshot lacks.

        Returns:
            The changes that the snapshots lack, by partition.

        Raises:
            StorageError: the disk cannot be read.
        """
        lacking: dict[int, list[IndexChange]] = defaultdict(list)
        expected = min(firsts)
        for storage_key, record in self._rows_from(expected):
            self.is_on = True
            self.new_bytes += len(record) + _ROW_BYTES
            if (changes := decode_journal_row(storage_key, record)) is None:
                self.is_damaged = True
                continue
            if (number := int.from_bytes(storage_key[len(PREFIX) :])) != expected:
                self.valid_from = max(self.valid_from, number)
            expected = number + 1
            for change in changes:
                if number >= firsts[partition := change[0][0] << 8 | change[0][1]]:
                    lacking[partition].append(change)
        self.next_number = max(expected, self.valid_from, *firsts)
        if self.is_damaged:
            self.invalidate_snapshots()
        for changes in lacking.values():
            self._remember(changes)
        return lacking

    def _rows_from(self, number: int) -> Iterator[_Row]:
        start, stop = journal_row_key(number), journal_row_key(2**64 - 1)
        while rows := self._engine.scan(Table.META, start, stop, _PAGE_ROWS, _PAGE_BYTES):
            yield from rows
            # A corrupt storage key may be out of order, and must not move the scan backwards.
            start = next_storage_key(max(start, *(storage_key for storage_key, _ in rows)))

    # -- the entries in memory -------------------------------------------------------------------

    def _remember(self, changes: Sequence[IndexChange], error: StorageError | None = None) -> None:
        """Let reads see the entries of a row, if it has become durable."""
        sections = self._sections
        if error is not None:
            return
        for storage_key, record, _ in changes:
            try:
                sections[storage_key[:_SECTION_BYTES]][storage_key] = record
            except KeyError:
                sections[storage_key[:_SECTION_BYTES]] = {storage_key: record}

    def forget_stored_entries(self, stored: Sequence[Operation]) -> None:
        """Drop from memory the entries that these operations have written to the index.

        An entry that has changed again since then stays.
        """
        for row in stored:
            section = self._sections.get(prefix := row.key[:_SECTION_BYTES], {})
            if section.get(row.key, b"") == row.value:
                del section[row.key]
                if not section:
                    del self._sections[prefix]

    def record_at(self, storage_key: bytes) -> bytes | None:
        """An index entry's record from memory; None if it was deleted, b"" if not in memory."""
        section = self._sections.get(storage_key[:_SECTION_BYTES])
        return section.get(storage_key, b"") if section else b""

    def records_between(self, start: bytes, stop: bytes | None) -> dict[bytes, bytes | None]:
        """The entries in memory from `start` to before `stop`, in the partition of `start`."""
        partition = start[:PARTITION_BYTES]
        first = start[PARTITION_BYTES:_SECTION_BYTES]
        ends_here = stop is not None and stop.startswith(partition)
        last = stop[PARTITION_BYTES:_SECTION_BYTES] if stop and ends_here else b"\xff"
        return {
            storage_key: record
            for byte in range(int.from_bytes(first), int.from_bytes(last) + 1)
            if (section := self._sections.get(b"%b%c" % (partition, byte)))
            for storage_key, record in section.items()
            if start <= storage_key and (stop is None or storage_key < stop)
        }

    def storage_keys_in_partition(self, partition: int) -> list[bytes]:
        """The storage keys of a partition's entries in memory, roughly in order."""
        prefixes = ((partition << 8 | byte).to_bytes(_SECTION_BYTES) for byte in range(256))
        return [key for prefix in prefixes for key in self._sections.get(prefix, ())]

    def storage_keys_changed_by(self, rows: Sequence[_Row]) -> list[bytes]:
        """The sorted storage keys that these journal rows change.

        If a row is damaged, returns the storage keys of all entries in memory instead.
        """
        found = [decode_journal_row(*row) for row in rows]
        if None in found:
            return [key for section in self._sections.values() for key in section]
        return sorted({change[0] for changes in found for change in changes or ()})

    def index_write_operations(self, storage_keys: Sequence[bytes]) -> list[Operation]:
        """The operations that write these entries to the index, skipping any not in memory."""
        return [
            DeleteRow(Table.TREES, key) if record is None else PutRow(Table.TREES, key, record)
            for key, record in zip(storage_keys, map(self.record_at, storage_keys), strict=True)
            if record != b""
        ]

    def reduce_row(self, row: _Row, kept: Container[bytes]) -> Operation:
        """The operation that leaves only the current entries of the `kept` storage keys in a row.

        It deletes a row that has none. A damaged row is kept as it is, because it tells the next
        start that entries may be missing.
        """
        if (changes := decode_journal_row(*row)) is None:
            return PutRow(Table.META, *row)
        left = [
            change
            for change in changes
            if change[0] in kept and self.record_at(change[0]) == change[1]
        ]
        if not left:
            return DeleteRow(Table.META, row[0])
        return PutRow(Table.META, row[0], seal(row[0], b"", _encode(left)))


def journal_row_key(number: int) -> bytes:
    """The storage key of the journal row with this sequence number."""
    return PREFIX + number.to_bytes(_NUMBER_BYTES)


def decode_journal_row(storage_key: bytes, record: bytes) -> list[IndexChange] | None:
    """The index changes in a journal row; None if it is damaged."""
    try:
        return _decode(unseal(storage_key, 0, record)[1])
    except (Corrupted, msgspec.DecodeError):
        return None

"""Migrates the hints of formats 2 and 3 to format 4, before a node opens its store.

In format 4 hints are stored by target and partition, before by target alone. The new storage keys
are in a new table. Each transaction removes some hints from the old table and adds them to the new
one. So whenever this is interrupted, each hint is in exactly one table, and the next start moves
the rest.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import lmdb

from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.errors import Corrupted
from dynamo.storage.disk.lmdb_check import DATA_FILE, mark_in_use, mark_unused
from dynamo.storage.disk.lmdb_files import preallocate_lock_file
from dynamo.storage.disk.lmdb_space import choose_map_size_bytes
from dynamo.storage.hints.hint_format import hint_storage_key, target_prefix, unseal_order_row
from dynamo.storage.records import seal, storage_key_of, unseal
from dynamo.storage.tables import Table

OLD_TABLE: Final = b"hints"

BATCH_BYTES: Final = 2**17
"""A transaction ends once its hints have this size together. LMDB reuses the freed pages two
transactions later, so this much fits into the disk space that is reserved for a start
(`reserve.py`)."""


def move_hints(store: Path, partitions: int, *, map_bytes_max: int) -> Iterator[int]:
    """Move all hints; after each transaction, yields how many it moved.

    Args:
        store: the directory of the store; no process has it open.
        partitions: the cluster's number of partitions.
        map_bytes_max: the most that the store may hold.

    Raises:
        lmdb.Error, OSError: the disk has no free space, or failed.
    """
    data = store / DATA_FILE
    if not data.exists() or not data.stat().st_size:  # the engine creates or refuses such a store
        return
    mark_in_use(store)
    try:
        preallocate_lock_file(store)
        map_size = choose_map_size_bytes(store, map_bytes_max)
        with lmdb.open(str(store), map_size=map_size, max_dbs=len(Table) + 1) as env:
            try:
                move = _HintMigration(env, Ring(partitions).partition_of)
            except lmdb.NotFoundError:  # the old table is gone: an earlier start moved all
                return
            while moved := move.move_some():
                yield moved
            move.end()
    finally:
        mark_unused(store)


class _HintMigration:
    """The move of one store's hints."""

    def __init__(self, env: lmdb.Environment, partition_of: Callable[[bytes], int]) -> None:
        self._env = env
        self._old_table = env.open_db(OLD_TABLE, create=False)
        self._new_table = env.open_db(Table.HINTS.value.encode())
        self._order = env.open_db(Table.HINT_ORDER.value.encode())
        self._partition_of = partition_of

    def end(self) -> None:
        """Remove the old table, which is empty."""
        with self._env.begin(write=True) as writing:
            writing.drop(self._old_table)

    def move_some(self) -> int:
        """Move the first hints of the old table; returns how many, 0 if there were none."""
        moved = size_bytes = 0
        with self._env.begin(write=True) as writing, writing.cursor(self._old_table) as cursor:
            while size_bytes < BATCH_BYTES and cursor.first():
                storage_key, record = cursor.item()
                found = self._convert_hint(storage_key, record)
                if found is not None:
                    writing.put(*found, db=self._new_table)
                cursor.delete()
                moved += 1
                size_bytes += len(record)
        return moved

    def _convert_hint(self, storage_key: bytes, record: bytes) -> tuple[bytes, bytes] | None:
        """A hint's new storage key and record; None if its record and order row are unreadable.

        An unreadable record is moved as it is. The node will drop it and count it in `HintCounts`.
        """
        name_end = 1 + storage_key[0]
        try:
            target = NodeId(storage_key[1:name_end].decode())
        except UnicodeDecodeError:  # the storage key is damaged, so no row leads to it
            return None
        try:
            key, payload = unseal(storage_key, name_end, record)
        except Corrupted:
            lost = self._key_at(target, storage_key)
            return None if lost is None else (self._storage_key(target, lost), record)
        new_storage_key = self._storage_key(target, key)
        return new_storage_key, seal(new_storage_key, key, payload)

    def _storage_key(self, target: NodeId, key: bytes) -> bytes:
        return hint_storage_key(target, self._partition_of(key), key)

    def _key_at(self, target: NodeId, storage_key: bytes) -> bytes | None:
        """Find the key of an unreadable record in its target's `HINT_ORDER` rows."""
        prefix = target_prefix(target)
        with self._env.begin(self._order) as reading, reading.cursor() as cursor:
            is_there = cursor.set_range(prefix)
            while is_there and cursor.key().startswith(prefix):
                try:
                    key = unseal_order_row(*cursor.item()).key
                    if storage_key_of(prefix, key) == storage_key:
                        return key
                except Corrupted:
                    pass
                is_there = cursor.next()
        return None

"""Stores a change to many chunks in several small LMDB transactions, for use on a full disk.

A transaction copies every page that it changes, and chunks are scattered by their hashes. So one
transaction can need several times the size of its chunks, even if it only deletes them. Small
transactions reuse each other's pages.

The order is: new chunks, then all other tables in one transaction, then the deletion of old chunks.
A collection's root record therefore always has all its chunks. A crash can only leave unreferenced
chunks, which the next start deletes (`chunks/sweep.py`).
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from dynamo.errors import NoDiskSpace
from dynamo.storage.disk.lmdb_store import Changes, LmdbStore
from dynamo.storage.tables import Table

_STAGE_CHUNKS: Final = 16


def write_in_stages(store: LmdbStore, changes: Changes) -> None:
    """Store changes that did not fit in one transaction. They may use the disk reserve.

    Raises:
        NoDiskSpace: they do not fit; no existing row has been deleted or changed, except that a
            damaged chunk may have been repaired.
        lmdb.Error, StorageError: the disk failed.
    """
    chunks = sorted(changes.get(Table.CHUNKS, ()))
    if len(chunks) <= _STAGE_CHUNKS:
        store.write(changes)
        return
    puts = [(key, value) for key, value in chunks if value is not None]
    undo = [(key, None) for key, _ in puts if store.get(Table.CHUNKS, key) is None]
    try:
        _write_chunks(store, puts)
        store.write({table: rows for table, rows in changes.items() if table is not Table.CHUNKS})
    except NoDiskSpace:
        _write_chunks(store, undo)
        raise
    with suppress(NoDiskSpace):  # the change has taken effect, and only garbage is left
        _write_chunks(store, [(key, None) for key, value in chunks if value is None])


def _write_chunks(store: LmdbStore, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
    for at in range(0, len(rows), _STAGE_CHUNKS):
        store.write({Table.CHUNKS: rows[at : at + _STAGE_CHUNKS]})

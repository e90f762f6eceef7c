"""Finds the keys that occur more than once in an import file, in bounded memory."""

import hashlib
import sqlite3
from collections.abc import Iterable
from typing import Final

from dynamo.errors import StorageError
from dynamo.features.dumps.commands.transfer.records import ImportEntry

_TABLE: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE lines (digest BLOB PRIMARY KEY, line INTEGER) WITHOUT ROWID;
"""
_DIGEST_BYTES: Final = 16


class FirstLines:
    """The first line of each key, in a temporary SQLite database that spills to `TMPDIR`."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.executescript(_TABLE)

    def close(self) -> None:
        """Delete the database."""
        self._database.close()

    def find_repeats(self, entries: Iterable[ImportEntry]) -> dict[bytes, int]:
        """Record entries with distinct keys. Returns the first line of each key seen before.

        Raises:
            StorageError: the temporary file cannot be written.
        """
        by_digest = {
            hashlib.blake2b(entry.key, digest_size=_DIGEST_BYTES).digest(): entry
            for entry in entries
        }
        rows = [(digest, entry.line) for digest, entry in by_digest.items()]
        repeats = {}
        try:
            added = self._database.executemany("INSERT OR IGNORE INTO lines VALUES (?, ?)", rows)
            if added.rowcount < len(rows):
                for digest, entry in by_digest.items():
                    query = "SELECT line FROM lines WHERE digest = ?"
                    [line] = self._database.execute(query, (digest,)).fetchone()
                    if line != entry.line:
                        repeats[entry.key] = line
        except sqlite3.Error as error:
            raise StorageError(
                f"cannot write the temporary file that detects repeated keys ({error}); set TMPDIR"
                " to a directory with more free space"
            ) from error
        return repeats

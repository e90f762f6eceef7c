"""Tracks the keys whose damaged or lost record was replaced by a state that may be older.

The replacement can come from a replica that is behind, or from a write that found nothing to build
on. So it counts towards no read quorum until it was compared with all other primaries
(`node/anti_entropy/verifier.py`). A key is listed in the commit that replaces its record, so after
a crash the disk has either the damaged record or the key's entry in this list.
"""

import asyncio
import sys
from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha256
from typing import Final

from dynamo.storage.derived_tables import ObjectChange
from dynamo.storage.engine import DeleteRow, Engine, Operation, PutRow
from dynamo.storage.records import prefix_range_end
from dynamo.storage.tables import Table

_PREFIX: Final = b"unverified/"


class UnverifiedKeys:
    """The keys whose lost record was replaced, and not yet compared with all primaries.

    They are kept in memory and in rows of the table `META`.

    Attributes:
        keys: each encoded key, with a number that rises whenever a lost record of it is replaced.
        added: an event that is set at each such replacement.
    """

    def __init__(self, engine: Engine, is_lost: Callable[[bytes], bool]) -> None:
        self._engine = engine
        self._is_lost = is_lost
        rows = engine.scan(Table.META, _PREFIX, prefix_range_end(_PREFIX), sys.maxsize)
        self.keys = {key: 0 for row, key in rows if row == _meta_row_key(key)}
        self.added = asyncio.Event()

    def mark_verified(self, key: bytes) -> None:
        """Mark a key as verified. If the commit fails, it is verified again after a restart.

        Raises:
            Overloaded: the disk write queue is full.
        """
        self._engine.commit([DeleteRow(Table.META, _meta_row_key(key))], lambda _error: None)
        del self.keys[key]

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> Callable[[], None]:
        """Add to the list, in the same batch, the keys whose lost records these changes replace."""
        keys = [change.key for change in changes if change.after and self._is_lost(change.key)]
        batch += [PutRow(Table.META, _meta_row_key(key), key) for key in keys]
        return partial(self._add, keys)

    def _add(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            self.keys[key] = self.keys.get(key, 0) + 1
            self.added.set()


def _meta_row_key(key: bytes) -> bytes:
    return _PREFIX + sha256(key).digest()

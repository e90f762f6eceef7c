"""Checks which keys are in the page cache, and briefly caches the results.

A request asks about its key several times, and a check of its pages costs more than a read.
"""

from collections.abc import Sequence
from itertools import filterfalse

from dynamo.storage.disk.lmdb_pages import PageLoader
from dynamo.storage.disk.log.overlay import MemtableOverlay
from dynamo.storage.tables import Table, TableKeys


class CachedKeys:
    """The keys that a read finds in a memtable or in the page cache. Used on the event loop."""

    def __init__(self, overlay: MemtableOverlay, pages: PageLoader) -> None:
        self._overlay = overlay
        self._pages = pages
        self._cached: dict[Table, set[bytes]] = {table: set() for table in Table}

    def uncached_keys(self, table: Table, keys: Sequence[bytes]) -> Sequence[bytes]:
        """As `Engine.uncached_keys`."""
        cached = self._cached[table]
        if cached.issuperset(keys):
            return ()
        stored = self._overlay.keys_not_in_memtables(
            table, list(filterfalse(cached.__contains__, keys))
        )
        missing = stored and self._pages.uncached_keys(table, stored)
        cached.update(stored)
        cached.difference_update(missing)
        return missing

    def add(self, keys: TableKeys) -> None:
        """Record that these keys are in the page cache, since they were just fetched."""
        for table, some in keys.items():
            self._cached[table].update(some)

    def clear(self) -> None:
        """Forget which keys were cached, since their pages may have been evicted."""
        for cached in self._cached.values():
            cached.clear()
        self._pages.forget_parsed_branch_pages()

"""The reads of a cold store: in a step, each first checks its pages (`storage/steps.py`)."""

from collections.abc import Sequence
from itertools import filterfalse

from dynamo.storage.disk.lmdb_pages import PageLoader
from dynamo.storage.disk.log.overlay import MemtableOverlay
from dynamo.storage.engine import KeyRange, Table, TableKeys
from dynamo.storage.steps import StepRunner


class ColdReads:
    """The reads of an `Engine`, which has their descriptions. Used on the event loop."""

    def __init__(self, overlay: MemtableOverlay, pages: PageLoader, steps: StepRunner) -> None:
        self._overlay = overlay
        self._pages = pages
        self._steps = steps
        # A request asks about its key several times, and a check costs more than a read.
        self._cached: dict[Table, set[bytes]] = {table: set() for table in Table}

    def uncached_keys(self, table: Table, keys: Sequence[bytes]) -> Sequence[bytes]:
        cached = self._cached[table]
        if cached.issuperset(keys):
            return ()
        stored = self._overlay.unchanged_keys(table, [*filterfalse(cached.__contains__, keys)])
        missing = stored and self._pages.uncached_keys(table, stored)
        cached.update(stored)
        cached.difference_update(missing)
        return missing

    def note_cached_keys(self, keys: TableKeys) -> None:
        """Take these keys for cached, since they were just fetched."""
        for table, some in keys.items():
            self._cached[table].update(some)

    def forget_cached_keys(self) -> None:
        """Check each key again. Its page may have been evicted."""
        for cached in self._cached.values():
            cached.clear()
        self._pages.forget_branches()

    def get(self, table: Table, key: bytes) -> bytes | None:
        self._steps.require(table, (key,))
        return self._overlay.get(table, key)

    def get_all(self, table: Table, keys: Sequence[bytes]) -> list[bytes | None]:
        self._steps.require(table, keys)
        return self._overlay.get_all(table, keys)

    def scan(
        self,
        table: Table,
        start: bytes,
        stop: bytes | None,
        limit: int,
        bytes_max: int | None = None,
    ) -> list[tuple[bytes, bytes]]:
        self._steps.require_ranges(KeyRange(table, start, stop, limit, bytes_max))
        return self._overlay.scan(table, start, stop, limit, bytes_max)

    def keys(self, table: Table, start: bytes, stop: bytes | None, limit: int) -> list[bytes]:
        self._steps.require_ranges(KeyRange(table, start, stop, limit, values=False))
        return self._overlay.keys(table, start, stop, limit)

    def may_hold(self, table: Table, ranges: Sequence[tuple[bytes, bytes]]) -> list[bool]:
        self._steps.require_ranges(*[KeyRange(table, *one, 1, values=False) for one in ranges])
        return self._overlay.may_hold(table, ranges)

"""Remembers the pages that were read last, for a node that cannot inspect the page cache.

Such a node assumes that all other pages are not cached. It cannot assume that of every page,
because a read that has just fetched its pages would then fetch them again, instead of finishing.
"""

from collections.abc import Iterable
from typing import Final

from dynamo.storage.disk.lmdb_tree import Extent

EXTENTS_MAX: Final = 8192
"""The size of each of the two generations. It is several times what one scan reads."""


class RecentPages:
    """The extents that were read most recently. Any thread may call it."""

    def __init__(self) -> None:
        self._newer: dict[int, int] = {}
        self._older: dict[int, int] = {}

    def __contains__(self, extent: Extent) -> bool:
        first, count = extent
        return count <= max(self._newer.get(first, 0), self._older.get(first, 0))

    def add(self, extents: Iterable[Extent]) -> None:
        """Record that these extents have been read, and forget the oldest ones."""
        for first, count in extents:
            if len(self._newer) >= EXTENTS_MAX:
                self._older = self._newer
                self._newer = {}
            self._newer[first] = count

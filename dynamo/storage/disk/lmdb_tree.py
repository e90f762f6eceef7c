"""Walks a B+ tree of LMDB through those of its pages that are in memory, to find the missing ones.

The binding can only touch a page, and then waits for it. So the pages are parsed here:

    page     number (u64) | unused (u16) | flags (u16) | end of the offsets (u16) | unused (u16)
             | offsets of the nodes (u16 each), in the order of their keys
    branch   page of the child (u48) | size of the key (u16) | key; the first key is left out
    leaf     as in `lmdb_read_ahead.py`

Nothing but the page cache depends on this. A malformed page raises one of `LAYOUT_ERRORS`.
"""

import struct
import sys
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from dynamo.storage.disk.lmdb_read_ahead import HAS_OWN_PAGES, NODE, PAGE_HEADER_BYTES, PAGE_NUMBER
from dynamo.storage.tables import KeyRange

LAYOUT_ERRORS: Final = (struct.error, IndexError, TypeError, ValueError)

_TABLE: Final = struct.Struct("=6xHQQQQQ")  # MDB_db
_HEADER: Final = struct.Struct("=Q4xH")
_DEPTH_MAX: Final = 32

_RANGE_PAGES_MAX: Final = 1024
"""The most missing leaves that one walk of a range reports."""

Extent = tuple[int, int]
"""Pages that follow each other: the number of the first, and how many."""


class _Page(NamedTuple):
    data: bytes
    offsets: memoryview

    def key_at(self, offset: int) -> bytes:
        start = offset + NODE.size
        return self.data[start : start + NODE.unpack_from(self.data, offset)[2]]

    def child(self, index: int) -> int:
        low, high, _ = NODE.unpack_from(self.data, self.offsets[index])
        number: int = high << 32 | low
        return number

    def child_index(self, key: bytes) -> int:
        return bisect_right(self.offsets, key, 1, key=self.key_at) - 1

    def children_from_beginning_of(self, rows: KeyRange) -> range:
        """The indexes of a branch's children, in the order in which a scan visits them."""
        if not rows.reverse:
            return range(self.child_index(rows.start), len(self.offsets))
        last = len(self.offsets) - 1 if rows.stop is None else self.child_index(rows.stop)
        return range(last, -1, -1)

    def offsets_from_beginning_of(self, rows: KeyRange) -> memoryview:
        """The offsets of a leaf's nodes, in the order in which a scan visits them."""
        offsets = self.offsets
        if not rows.reverse:
            return offsets[bisect_left(offsets, rows.start, key=self.key_at) :]
        if rows.stop is not None:
            offsets = offsets[: bisect_left(offsets, rows.stop, key=self.key_at)]
        return offsets[::-1]


class TreeWalker:
    """Finds the uncached pages of one LMDB table, as one open read transaction sees it."""

    def __init__(
        self,
        table: bytes,
        page_bytes: int,
        is_cached: Callable[[Extent], bool],
        read_page: Callable[[int], bytes],
    ) -> None:
        """`table` is the table's row in LMDB's main table. `read_page` gets only cached pages."""
        depth, _, leaves, _, rows, self._root = _TABLE.unpack(table)
        self._depth: int = min(depth, _DEPTH_MAX)
        self._rows_per_leaf: int = max(rows // max(leaves, 1), 1)
        self._page_bytes = page_bytes
        self._is_cached = is_cached
        self._read_page = read_page
        self._branches: dict[int, _Page] = {}

    def _page(self, number: int) -> _Page | None:
        if not self._is_cached((number, 1)):
            return None
        data = self._read_page(number)
        stored_number, end = _HEADER.unpack_from(data)
        if stored_number != number:
            raise ValueError(
                f"page {number} has an incorrect page number in its header: {stored_number}"
            )
        return _Page(data, memoryview(data)[PAGE_HEADER_BYTES:end].cast("H"))

    def _branch(self, number: int) -> _Page | None:
        page = self._branches.get(number)
        if page is None and (page := self._page(number)):
            self._branches[number] = page
        return page

    def missing_pages_for_key(self, key: bytes, value_bytes_max: int) -> Extent | None:
        """The first uncached pages that a lookup of the key would wait for; None if there are none.

        Only the first `value_bytes_max` bytes of its value count.
        """
        if not self._depth:
            return None
        number = self._root
        for _ in range(self._depth - 1):
            if (branch := self._branch(number)) is None:
                return number, 1
            number = branch.child(branch.child_index(key))
        if (leaf := self._page(number)) is None:
            return number, 1
        index = bisect_left(leaf.offsets, key, key=leaf.key_at)
        if index < len(leaf.offsets) and leaf.key_at(offset := leaf.offsets[index]) == key:
            return self._missing_value(leaf, offset, value_bytes_max)
        return None

    def _missing_value(self, leaf: _Page, offset: int, bytes_max: int) -> Extent | None:
        size_bytes, flags, key_bytes = NODE.unpack_from(leaf.data, offset)
        if flags != HAS_OWN_PAGES or not bytes_max:
            return None
        [first] = PAGE_NUMBER.unpack_from(leaf.data, offset + NODE.size + key_bytes)
        extent = first, (PAGE_HEADER_BYTES + min(size_bytes, bytes_max) - 1) // self._page_bytes + 1
        return None if self._is_cached(extent) else extent

    def missing_pages_in_range(self, rows: KeyRange) -> Iterator[Extent]:
        """Yield the uncached pages that a scan would wait for.

        The number of rows in an uncached leaf is estimated. An uncached branch ends the search.
        """
        if not self._depth:
            return
        left = rows.limit
        left_bytes = sys.maxsize if rows.bytes_max is None else rows.bytes_max
        missing = 0
        for first_key, number, is_leaf in self._leaves(self._root, self._depth, b"", rows):
            if not is_leaf:
                yield number, 1
                return
            if (leaf := self._page(number)) is None:
                yield number, 1
                left = left - self._rows_per_leaf
                left_bytes = left_bytes - self._page_bytes // 2
                missing += 1
                if _is_past_end(first_key, rows):
                    return
            else:
                for offset in leaf.offsets_from_beginning_of(rows):
                    if left <= 0 or left_bytes < 0 or _is_past_end(leaf.key_at(offset), rows):
                        return
                    left -= 1
                    if rows.values:
                        left_bytes -= NODE.unpack_from(leaf.data, offset)[0]
                        if extent := self._missing_value(leaf, offset, sys.maxsize):
                            yield extent
            if left <= 0 or left_bytes < 0 or missing == _RANGE_PAGES_MAX:
                return

    def _leaves(
        self, number: int, depth: int, first_key: bytes, rows: KeyRange
    ) -> Iterator[tuple[bytes, int, bool]]:
        """Yield (lowest key, page, is leaf) for leaves and uncached branches, in scan order."""
        if depth == 1 or (branch := self._branch(number)) is None:
            yield first_key, number, depth == 1
            return
        for index in branch.children_from_beginning_of(rows):
            key = branch.key_at(branch.offsets[index]) if index else first_key
            yield from self._leaves(branch.child(index), depth - 1, key, rows)


def _is_past_end(key: bytes, rows: KeyRange) -> bool:
    """Whether a scan ends before it reaches a key."""
    if rows.reverse:
        return key < rows.start
    return rows.stop is not None and key >= rows.stop

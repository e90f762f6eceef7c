"""Reads a large value of an LMDB store into the system's cache, in a few large reads.

Keys are hashed, so the store is opened without read-ahead: the following page is seldom needed
next. A large value is the exception. Through the map it would come in page by page, 256 waits for
each MiB. Its pages follow each other in the file, but the binding tells neither where nor how many
without touching them all. So both are taken from the node that holds the key (`MDB_node`):

    size of the value (u32) | flags (u16) | size of the key (u16) | key | first page (u64)

Nothing but the cache depends on this. With another layout, values are only read more slowly.
"""

import ctypes
import os
import struct
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from dynamo.system.files import prefetch

NODE: Final = struct.Struct("=IHH")
PAGE_NUMBER: Final = struct.Struct("=Q")
HAS_OWN_PAGES: Final = 0x01  # F_BIGDATA
PAGE_HEADER_BYTES: Final = 16

_CHUNK_BYTES: Final = 2**20

_Buffer = ctypes.c_void_p * 16  # holds a `Py_buffer`, which begins with the address
_get_buffer = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.py_object, _Buffer, ctypes.c_int)(
    ("PyObject_GetBuffer", ctypes.pythonapi)
)
_release_buffer = ctypes.PYFUNCTYPE(None, _Buffer)(("PyBuffer_Release", ctypes.pythonapi))


def address_of(view: memoryview) -> int:
    """Where a view begins in memory."""
    buffer = _Buffer()
    _get_buffer(view, buffer, 0)
    address = buffer[0] or 0
    _release_buffer(buffer)
    return address


def file_range_of_value(key: memoryview, page_bytes: int) -> range:
    """The byte range of the file that holds a key's value; empty if it is in the key's own page.

    Args:
        key: a view into the memory map, from a cursor with `buffers=True`.
        page_bytes: the size of the store's pages.
    """
    address = address_of(key)
    size_bytes, flags, key_bytes = NODE.unpack(ctypes.string_at(address - NODE.size, NODE.size))
    if flags != HAS_OWN_PAGES or key_bytes != len(key):
        return range(0)
    [page] = PAGE_NUMBER.unpack(ctypes.string_at(address + key_bytes, PAGE_NUMBER.size))
    return range(page * page_bytes, page * page_bytes + size_bytes)


def read_all_ahead(file: int, extents: Iterable[range], page_bytes: int) -> None:
    """Read many byte ranges of a file into the page cache concurrently, joining adjacent ones."""
    runs: list[range] = []
    for extent in sorted(extents, key=attrgetter("start")):
        is_neighbour = runs and extent.start <= runs[-1].stop + 2 * page_bytes
        start = runs.pop().start if is_neighbour else extent.start
        runs.append(range(start, extent.stop + PAGE_HEADER_BYTES))
    read_extents_concurrently(file, runs)


def read_extents_concurrently(file: int, extents: Sequence[range]) -> None:
    """Read byte ranges of a file into the page cache, requesting all from the disk at once."""
    for extent in extents:
        prefetch(file, extent)
    for extent in extents:
        read_ahead(file, extent)


def read_ahead(file: int, extent: range) -> None:
    """Read a part of a file into the page cache. Other threads run meanwhile.

    Raises:
        OSError: the disk cannot be read.
    """
    chunk = memoryview(bytearray(min(len(extent), _CHUNK_BYTES)))
    for offset in extent[::_CHUNK_BYTES]:
        if not os.preadv(file, [chunk[: extent.stop - offset]], offset):
            return

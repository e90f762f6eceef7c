"""Reports an unreadable page of an LMDB store before the process exits.

LMDB reads its file through a memory map. If the disk cannot read a page there, the instruction that
touched it gets a signal, SIGBUS. A handler of Python's `signal` module would only set a flag and
return to that instruction, which then fails again, for ever. So the handler here is a C function,
which runs Python. That is safe, because a thread that reads the map holds no lock of the allocator
or of the interpreter that the handler would wait for.
"""

import ctypes
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_Handler = ctypes.CFUNCTYPE(None, ctypes.c_int)


@contextmanager
def exit_on_unreadable_page(say: Callable[[], None]) -> Iterator[None]:
    """On an unreadable page within the block, call `say` and exit with 1."""

    def end(_: int) -> None:
        try:
            say()
        finally:
            os._exit(1)

    set_handler = ctypes.CDLL(None).signal
    set_handler.argtypes = (ctypes.c_int, ctypes.c_void_p)
    set_handler.restype = ctypes.c_void_p
    handler = _Handler(end)
    before = set_handler(signal.SIGBUS, ctypes.cast(handler, ctypes.c_void_p))
    try:
        yield
    finally:
        set_handler(signal.SIGBUS, before)

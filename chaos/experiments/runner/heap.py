"""Keeps the lab's own garbage collections out of the latencies that it measures."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def freeze_heap() -> Iterator[None]:
    """Exempt existing objects from garbage collection during the block.

    A full collection would otherwise stop the load generator for about 100 ms.
    """
    gc.collect()
    gc.freeze()
    try:
        yield
    finally:
        gc.unfreeze()

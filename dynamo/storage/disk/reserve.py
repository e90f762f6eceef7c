"""Keeps disk space back for what a full node must still store: facts, votes and deletions.

The store leaves some space free (`lmdb_room.py`), but another program may take that. So a file
beside the store holds as much again. It is removed for a write that needs the space, and for a
start, and then takes what is left.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

BYTES: Final = 2**20
"""Three versions each of a placement of 4,096 partitions and of a vote on it take 600 KB."""

_FILE: Final = "reserve"


def release(store: Path) -> None:
    """Free the space."""
    with suppress(OSError):
        (store / _FILE).unlink()


def keep(store: Path) -> None:
    """Take the space, or what is left of it."""
    with suppress(OSError):
        # Random, because a file system that compresses would reserve nothing for zeros.
        (store / _FILE).write_bytes(os.urandom(BYTES))

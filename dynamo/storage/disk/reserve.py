"""Reserves disk space for what a full node must still store: gossip, Paxos votes and deletions.

The store leaves some space free (`lmdb_space.py`), but another program may take that. So a file
beside the store holds as much again. It is removed for a write that needs the space, and for a
start, and is then written again, as far as space allows.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynamo.errors import ConfigError
from dynamo.storage.disk.files import NO_SPACE_CODES
from dynamo.system.degradation import optional_feature

BYTES_MIN: Final = 2**20
"""The smallest disk reserve, however small the placements are."""

_PARTITION_BYTES: Final = 32
"""The bytes reserved for each partition of a ring placement.

A partition that is being moved takes about 20 with N=3.
"""

_VERSIONS: Final = 8
"""How many versions of the ring placement and of its Paxos vote the reserve holds.

LMDB keeps three of each, and each needs adjacent pages.
"""

RESERVE_FILE: Final = "reserve"


def placement_reserve_bytes(partitions: int) -> int:
    """The space that a store needs to keep storing new ring placements and their Paxos votes."""
    return _VERSIONS * _PARTITION_BYTES * partitions


def reserved_disk_bytes(partitions: int) -> int:
    """The disk space that the store leaves free, which is also the size of the reserve file."""
    return max(placement_reserve_bytes(partitions), BYTES_MIN)


def require_map_above_reserve(map_bytes_max: int, partitions: int) -> None:
    """Check that a store has at least as much space for data as for placements.

    Raises:
        ConfigError: `map_bytes_max` is too small.
    """
    if map_bytes_max < (bytes_min := 2 * placement_reserve_bytes(partitions)):
        raise ConfigError(
            f"[node] map_bytes_max must be at least {bytes_min}, got {map_bytes_max}; half of that"
            f" minimum is reserved for the placement of {partitions} partitions"
        )


def delete_reserve_file(store: Path) -> None:
    """Delete the reserve file to free its space."""
    with suppress(OSError):
        (store / RESERVE_FILE).unlink()


def write_reserve_file(store: Path, partitions: int) -> None:
    """Write the reserve file, as far as it fits."""
    with optional_feature(
        "cannot write the reserve file, so the node may be unable to restart on a full disk",
        f"check the disk and the permissions of {store}",
        expected=NO_SPACE_CODES,  # the node reports a full disk itself
    ):
        # Random, because a file system that compresses would reserve nothing for zeros.
        (store / RESERVE_FILE).write_bytes(os.urandom(reserved_disk_bytes(partitions)))

"""Runs a node whose disk the lab can break while it runs: `faulty_disk serve --config FILE`.

The node writes its log, and so each change, with `os.pwrite`. That function is wrapped, and looks
at a few bytes that the lab sets in a mapped file. So a sound disk costs no further system call, and
the store has no switch for faults.
"""

import errno
import mmap
import os
import struct
import sys
from pathlib import Path
from typing import Final

FILE_NAME: Final = "disk-faults"
"""Beside the node's settings."""

LAYOUT: Final = struct.Struct("<?")
"""Whether the disk is full."""


def run_node(arguments: list[str]) -> None:
    """Run the command `dynamo` with these arguments, on a sound disk."""
    from dynamo.cli import main

    path = Path(arguments[arguments.index("--config") + 1]).with_name(FILE_NAME)
    path.write_bytes(bytes(LAYOUT.size))
    with path.open("rb") as file:
        faults = mmap.mmap(file.fileno(), LAYOUT.size, access=mmap.ACCESS_READ)
    pwrite = os.pwrite

    def faulty_pwrite(descriptor: int, data: bytes, offset: int) -> int:
        (is_full,) = LAYOUT.unpack(faults)
        if is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return pwrite(descriptor, data, offset)

    os.pwrite = faulty_pwrite  # type: ignore[assignment]
    main(arguments, prog_name="dynamo")


if __name__ == "__main__":
    run_node(sys.argv[1:])

"""Identifies the free space that a file draws on, so that nodes can tell if they share it."""

import errno
import fcntl
import hashlib
import os
import struct
import sys
from pathlib import Path
from typing import Final

from dynamo.system.degradation import UNSUPPORTED_CODES, optional_feature

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_FS_IOC_FSGETXATTR: Final = 0x801C581F
_PROJECT_ID: Final = struct.Struct("=12xI12x")  # fsx_projid in Linux's struct fsxattr


def disk_identity(descriptor: int) -> bytes:
    """A hash of an open file's kernel, file system and quota project.

    Virtual machines on one host may have equal device numbers. A directory with a project quota,
    such as a container's volume, reports the free space of that quota instead of the disk's.
    """
    boot_id = b""
    project = 0
    if sys.platform == "linux":
        with optional_feature(
            "cannot identify this machine, so free space checks may confuse the nodes' disks",
            f"let the node read {_BOOT_ID}; under systemd, remove ProcSubset= from the unit",
        ):
            boot_id = _BOOT_ID.read_bytes()
        with optional_feature(
            "cannot identify the store's quota, so free space checks may confuse the nodes' disks",
            "allow the ioctl FS_IOC_FSGETXATTR",
            expected=(*UNSUPPORTED_CODES, errno.ENOSYS),  # not all file systems have projects
        ):
            attributes = fcntl.ioctl(descriptor, _FS_IOC_FSGETXATTR, bytes(_PROJECT_ID.size))
            (project,) = _PROJECT_ID.unpack(attributes)
    identity = (boot_id, os.fstat(descriptor).st_dev, project)
    return hashlib.blake2b(repr(identity).encode(), digest_size=8).digest()

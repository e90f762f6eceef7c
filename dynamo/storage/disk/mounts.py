"""Finds out whether a path is on a network file system.

LMDB maps its file into memory and locks it. Neither is reliable over a network: other machines may
see old pages, and a server that restarts may keep half of a commit.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

# fmt: off
_NETWORK_FILE_SYSTEMS: Final = frozenset({
    "9p", "afs", "beegfs", "ceph", "cifs", "coda", "davfs", "gpfs", "lustre", "ncpfs", "nfs",
    "nfs4", "orangefs", "smb3", "smbfs", "fuse.ceph", "fuse.ceph-fuse", "fuse.gcsfuse",
    "fuse.glusterfs", "fuse.juicefs", "fuse.mfs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs",
    "fuse.blobfuse", "fuse.blobfuse2", "fuse.goofys", "fuse.mountpoint-s3", "fuse.seaweedfs",
    "glusterfs", "panfs", "wekafs", "afpfs", "webdav",
})
# fmt: on


def network_file_system(path: Path, mounts: Iterable[tuple[Path, str]]) -> str | None:
    """The type of the network file system that a path is on; None if it is on another one.

    Args:
        path: absolute, without links.
        mounts: each mount point with its type, in the order of mounting.
    """
    found = (0, "")
    for mount_point, kind in mounts:
        # The last mount at a point hides the others.
        if path.is_relative_to(mount_point) and len(mount_point.parts) >= found[0]:
            found = (len(mount_point.parts), kind)
    return found[1] if found[1] in _NETWORK_FILE_SYSTEMS else None

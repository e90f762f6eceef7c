"""Finds out from /proc/self/mountinfo whether a path is on a network file system.

LMDB maps its file into memory and locks it. Neither is reliable over a network: other machines may
see old pages, and a server that restarts may keep half of a commit.
"""

import re
from pathlib import Path
from typing import Final

# fmt: off
_NETWORK_FILE_SYSTEMS: Final = frozenset({
    "9p", "afs", "beegfs", "ceph", "cifs", "coda", "davfs", "gpfs", "lustre", "ncpfs", "nfs",
    "nfs4", "orangefs", "smb3", "smbfs", "fuse.ceph", "fuse.ceph-fuse", "fuse.gcsfuse",
    "fuse.glusterfs", "fuse.juicefs", "fuse.mfs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs",
    "fuse.blobfuse", "fuse.blobfuse2", "fuse.goofys", "fuse.mountpoint-s3", "fuse.seaweedfs",
    "glusterfs", "panfs", "wekafs",
})
# fmt: on


def network_file_system(path: Path, mounts: str) -> str | None:
    """The type of the network file system that a path is on; None if it is on another one.

    Args:
        path: absolute, without links.
        mounts: the content of /proc/self/mountinfo (proc_pid_mountinfo(5)).
    """
    found = (0, "")
    for line in mounts.splitlines():
        before, separator, after = line.partition(" - ")
        fields = before.split(" ")
        if not separator or len(fields) < 5:
            continue
        mount_point = Path(_unescape(fields[4]))
        if path.is_relative_to(mount_point) and len(mount_point.parts) >= found[0]:
            found = (
                len(mount_point.parts),
                after.split(" ")[0],
            )  # the last mount here hides the others
    return found[1] if found[1] in _NETWORK_FILE_SYSTEMS else None


def _unescape(text: str) -> str:
    """Spaces, tabs, line ends and backslashes are written as three octal digits."""
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), text)

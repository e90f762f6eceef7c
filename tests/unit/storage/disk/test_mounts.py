"""Detection of network file systems."""

from pathlib import Path

import pytest

from dynamo.storage.disk.mounts import network_file_system
from dynamo.system.files import parse_mountinfo, read_mount_table

pytestmark = pytest.mark.core

SAMPLE = r"""
22 28 0:21 / /proc rw,relatime - proc proc rw
28 1 259:1 / / rw,relatime shared:1 - ext4 /dev/nvme0n1p1 rw,discard
40 28 0:45 / /srv/shared rw,relatime shared:30 master:2 - nfs4 10.0.0.9:/export rw,vers=4.2
41 40 259:3 / /srv/shared/local rw,relatime - xfs /dev/nvme1n1 rw
42 28 0:46 /team /mnt/my\040files\134old rw,relatime - cifs //nas/team rw
43 28 0:47 / /mnt/home rw - fuse.sshfs me@there: rw
44 28 0:48 / /mnt/twice rw - nfs old:/ rw
45 28 259:4 / /mnt/twice rw - ext4 /dev/nvme2n1 rw
46 28 259:5 / /mnt/cut
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/var/lib/dynamo", None),
        ("/srv/shared", "nfs4"),
        ("/srv/shared/n1/data", "nfs4"),
        ("/srv/shared-not", None),
        ("/srv/shared/local/n1", None),
        (r"/mnt/my files\old/n1", "cifs"),
        ("/mnt/home/n1", "fuse.sshfs"),
        ("/mnt/twice/n1", None),
        ("/mnt/cut/n1", None),
    ],
)
def test_innermost_mount_determines_file_system(path, kind):
    assert network_file_system(Path(path), parse_mountinfo(SAMPLE)) == kind


def test_empty_mount_table_returns_none():
    assert network_file_system(Path("/srv"), parse_mountinfo("")) is None


@pytest.mark.linux
def test_system_mount_table_is_parsed():
    assert network_file_system(Path("/proc/self"), read_mount_table()) is None

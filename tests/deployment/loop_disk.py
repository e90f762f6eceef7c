"""A file system on a private loop device that can lose power. Requires root."""

import fcntl
import os
import struct
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.deployment.hosts import run

_EXT4_IOC_SHUTDOWN = 0x8004587D
_EXT4_GOING_FLAGS_NOLOGFLUSH = 2


@dataclass(frozen=True)
class LoopDisk:
    image: Path
    device: Path
    mount: Path

    def cut_power(self):
        """Shut down the file system without flushing its journal or the page cache."""
        descriptor = os.open(self.mount, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # If nothing were mounted here, the ioctl would shut down the machine's own disk.
            if not self._is_own_device(os.fstat(descriptor).st_dev):
                raise RuntimeError(f"{self.mount} is not on the loop device of {self.image}")
            flags = struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH)
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, flags)
        finally:
            os.close(descriptor)

    def _is_own_device(self, number):
        if number != self.device.stat().st_rdev or number == self.image.stat().st_dev:
            return False
        backing = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}/loop/backing_file")
        return backing.read_text().strip() == str(self.image)

    def remount(self):
        """Mount the file system again, which discards everything that was not flushed."""
        run("umount", self.mount)
        run("mount", self.device, self.mount)


@contextmanager
def loop_disk(directory):
    """Create and mount an ext4 image in `directory`, and remove it afterwards."""
    image, mount = directory.resolve() / "image", directory.resolve() / "mount"
    mount.mkdir()
    with ExitStack() as cleanup:
        run("truncate", "--size=6G", image)
        cleanup.callback(image.unlink)
        run("mkfs.ext4", "-q", image)
        device = Path(run("losetup", "--find", "--show", image).strip())
        cleanup.callback(run, "losetup", "--detach", device)
        run("mount", device, mount)
        cleanup.callback(run, "umount", mount)
        yield LoopDisk(image, device, mount)

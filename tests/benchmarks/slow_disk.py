"""Gives one file the latency of a network disk: each read from it takes a fixed time.

A FUSE file system that holds only that file is mounted over it. Reads are delayed side by side, as
on a disk with a deep queue, and writes are not. The page cache works as usual, and starts empty.
It needs Linux and the right to mount.
"""

import ctypes
import errno
import os
import select
import stat
import struct
import subprocess
import sys
import time
from collections import deque
from contextlib import contextmanager, suppress

LIBC = ctypes.CDLL(None, use_errno=True)
DETACH = 2  # MNT_DETACH

# From <linux/fuse.h>, version 7.31.
GETATTR, SETATTR, OPEN, READ, WRITE, STATFS, RELEASE, FSYNC = 3, 4, 14, 15, 16, 17, 18, 20
FLUSH, INIT, FALLOCATE = 25, 26, 43
UNANSWERED = {2, 36, 42}  # FORGET, INTERRUPT, BATCH_FORGET
ASYNC_READ, BIG_WRITES, KEEP_CACHE, SETS_SIZE = 1, 1 << 5, 2, 8
REQUEST, REPLY, SPAN = struct.Struct("=IIQ24x"), struct.Struct("=IiQ"), struct.Struct("=8xQI")
WRITE_BYTES_MAX, READS_MAX = 2**17, 256


@contextmanager
def delayed_reads(path, read_s):
    """Within the block, each read of the file that misses the page cache takes `read_s`."""
    file, device = os.open(path, os.O_RDWR), os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode={stat.S_IFREG:o},user_id={os.getuid()},group_id={os.getgid()}"
    options += ",allow_other"  # a node may run as another user
    if LIBC.mount(b"slow_disk", os.fsencode(path), b"fuse", 0, options.encode()):
        raise OSError(ctypes.get_errno(), "this benchmark needs the right to mount", str(path))
    words = [sys.executable, __file__, str(device), str(file), str(read_s)]
    server = subprocess.Popen(words, pass_fds=(device, file))
    os.close(device)
    os.close(file)
    try:
        yield
    finally:
        LIBC.umount2(os.fsencode(path), DETACH)
        server.kill()
        server.wait()


def attributes(file):
    held = os.fstat(file)
    owner = held.st_mode, 1, held.st_uid, held.st_gid
    return struct.pack("=Q8x3Q36x4I12x", 3600, 1, held.st_size, held.st_blocks, *owner)


def answer(file, opcode, body):
    if opcode == INIT:
        limits = READS_MAX, READS_MAX, WRITE_BYTES_MAX
        return struct.pack("=4I2HI40x", 7, 31, 2**17, ASYNC_READ | BIG_WRITES, *limits)
    if opcode == READ:
        offset, size = SPAN.unpack_from(body)
        return os.pread(file, size, offset)
    if opcode == WRITE:
        return struct.pack("=I4x", os.pwrite(file, body[40:], SPAN.unpack_from(body)[0]))
    if opcode == SETATTR and struct.unpack_from("=I", body)[0] & SETS_SIZE:
        os.ftruncate(file, struct.unpack_from("=16xQ", body)[0])
    if opcode in (GETATTR, SETATTR):
        return attributes(file)
    if opcode == OPEN:
        return struct.pack("=QI4x", 0, KEEP_CACHE)
    if opcode == STATFS:
        disk = os.fstatvfs(file)
        blocks = disk.f_blocks, disk.f_bfree, disk.f_bavail
        return struct.pack("=3Q16x3I28x", *blocks, disk.f_bsize, 255, disk.f_frsize)
    if opcode == FALLOCATE:
        os.posix_fallocate(file, *struct.unpack_from("=8xQQ", body))
    elif opcode not in (RELEASE, FSYNC, FLUSH):
        raise OSError(errno.ENOSYS, "not needed by LMDB")
    return b""


def serve(device, file, read_s):
    def reply(opcode, number, body):
        try:
            code, data = 0, answer(file, opcode, body)
        except OSError as error:
            code, data = -error.errno, b""
        with suppress(FileNotFoundError):  # the caller was killed
            os.write(device, REPLY.pack(REPLY.size + len(data), code, number) + data)

    reads = deque()
    while True:
        wait_s = max(reads[0][0] - time.monotonic(), 0) if reads else None
        if select.select([device], [], [], wait_s)[0]:
            request = os.read(device, WRITE_BYTES_MAX + 4096)
            (_, opcode, number), body = REQUEST.unpack_from(request), request[REQUEST.size :]
            if opcode == READ:
                reads.append((time.monotonic() + read_s, number, body))
            elif opcode not in UNANSWERED:
                reply(opcode, number, body)
        while reads and reads[0][0] <= time.monotonic():
            reply(READ, *reads.popleft()[1:])


if __name__ == "__main__":
    with suppress(OSError):  # it was unmounted
        serve(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))

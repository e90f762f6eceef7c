"""The two files of the write-ahead log, which alternate with each checkpoint (*generation*).

A file is filled with zeros before frames are written to it, and then written over and over. So the
flush of a frame changes no size and allocates no block, which spares the file system a commit of
its journal, and a full disk shows before a frame is begun.
"""

import logging
import os
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple

from dynamo.core.encoding.spliced import SplicedBytes
from dynamo.errors import Corrupted, NoDiskSpace
from dynamo.storage.disk.files import NO_SPACE_CODES
from dynamo.storage.disk.lmdb_store import CheckpointPosition
from dynamo.storage.disk.log.frames import (
    BLOCK_BYTES,
    LogSegment,
    empty_log_file_bytes,
    encode_frame,
    read_generation,
)
from dynamo.system.files import FULL_FSYNC, fsync_descriptor, is_unlinked, sync_directory

log = logging.getLogger(__name__)

LOG_FILES: Final = ("log.0", "log.1")

_PIECES_PER_WRITE_MAX: Final = 1024
"""`IOV_MAX` on Linux and macOS."""

_GROWTH_BYTES: Final = 2**18  # zero-filled at once, which delays a commit by under 1 ms

_SPARE_BYTES: Final = 2**20
"""Space reserved after the last frame, for the writes that free space on a full disk."""


class LogFile(NamedTuple):
    """A log file's path, its raw content, and the frames decoded from it."""

    path: Path
    content: bytes
    frames: LogSegment


def read_log(store: Path, position: CheckpointPosition) -> tuple[LogFile, LogFile]:
    """Read both log files: first the one where replay starts, then the newer, which may be empty.

    Raises:
        Corrupted: the log lacks something that was durable.
        OSError: a file cannot be read.
    """
    # Read the newer generation first: if a running node has begun it, the older is complete.
    newer = _read(store, position.salt, position.generation + 1)
    older = _read(store, position.salt, position.generation)
    if older.frames.end < newer.frames.end_before:
        raise Corrupted(
            f"{older.path} is damaged: expected frames up to byte {newer.frames.end_before}, but"
            f" they end at byte {older.frames.end}"
        )
    return older, newer


def _read(store: Path, salt: bytes, generation: int) -> LogFile:
    path = store / LOG_FILES[generation % 2]
    try:
        content = path.read_bytes()
        return LogFile(path, content, read_generation(content, salt, generation))
    except FileNotFoundError as error:
        raise Corrupted(f"{path} is missing") from error
    except Corrupted as error:
        raise Corrupted(f"{path} is damaged: {error}") from error


def create_log(store: Path, salt: bytes) -> None:
    """Make both files, without frames.

    Raises:
        OSError: the disk has no free space, or failed.
    """
    for name in LOG_FILES:
        with (store / name).open("wb") as file:
            file.write(empty_log_file_bytes(salt))
            file.flush()
            fsync_descriptor(file.fileno())
    sync_directory(store)


def remove_log(store: Path) -> None:
    """Remove the files of a closed log. A file that cannot be removed does no harm."""
    for name in LOG_FILES:
        with suppress(OSError):
            (store / name).unlink()


class LogWriter:
    """Appends frames, one for each group commit, to the write-ahead log. Methods raise `OSError`.

    Attributes:
        position: identifies the log generation (the writes between two checkpoints) being written.
        end: the offset of its next frame.
        has_failed_frame: the write of a frame at `end` has failed, so that frame may be there.
    """

    def __init__(self, store: Path, position: CheckpointPosition, *, sync: bool) -> None:
        """Begin at the start of the generation that `position` names."""
        self.position = position
        self.end = BLOCK_BYTES
        self.has_failed_frame = False
        self._end_before = 0
        self._files: list[int] = []
        # With O_DSYNC a frame takes one system call, so the thread waits only once to get the
        # interpreter's lock back.
        flags = os.O_RDWR | (os.O_DSYNC if sync else 0)
        self._needs_flush = sync and FULL_FSYNC is not None
        with ExitStack() as opened:
            for name in LOG_FILES:
                self._files.append(os.open(store / name, flags))
                opened.callback(os.close, self._files[-1])
            self._sizes = [os.fstat(file).st_size for file in self._files]
            self.close = opened.pop_all().close

    def is_deleted(self) -> bool:
        """Whether either file was deleted or replaced."""
        return any(map(is_unlinked, self._files))

    def resume(self, found: LogFile) -> None:
        """Continue writing after the recovered frames of the current generation.

        The last frame may be only in the page cache, which may even count it as written if its
        flush failed. So it is written again, because reads will show it and later frames follow it.
        """
        last = found.frames.last
        self.end = found.frames.end
        if found.frames.is_torn:
            log.warning(
                "discarding an incomplete frame at the end of the log, probably left by a crash",
                extra={"file": found.path, "offset": self.end},
            )
        with suppress(NoDiskSpace):  # a node must be able to start on a full disk
            _write(self._files[self.position.generation % 2], found.content[last : self.end], last)
        for file in self._files:
            fsync_descriptor(file)

    def append(self, body: bytes | SplicedBytes, *, use_spare: bool = False) -> None:
        """Write a frame, durably. After an error, the next frame takes its place.

        Raises:
            NoDiskSpace: it does not fit.
        """
        generation, salt = self.position
        turn = generation % 2
        data = encode_frame(salt, generation, self.end, self._end_before, body)
        end = self.end + len(data)
        self._grow(turn, end + (BLOCK_BYTES if use_spare else _SPARE_BYTES))
        if not use_spare:  # grow the other file now, since the disk may be full when it is needed
            self._grow(1 - turn, _SPARE_BYTES)
        self.has_failed_frame = True
        _write(self._files[turn], data, self.end)
        if self._needs_flush:
            fsync_descriptor(self._files[turn])
        self.end = end
        self.has_failed_frame = False

    def rotate(self) -> None:
        """Switch to the other log file for the next generation, overwriting its old frames."""
        self.position = CheckpointPosition(self.position.generation + 1, self.position.salt)
        self._end_before = self.end
        self.end = BLOCK_BYTES

    def _grow(self, turn: int, needed_bytes: int) -> None:
        if needed_bytes > (size := self._sizes[turn]):
            _write(self._files[turn], bytes(needed_bytes + _GROWTH_BYTES - size), size)
            self._sizes[turn] = needed_bytes + _GROWTH_BYTES


def _write(file: int, data: bytes | SplicedBytes, offset: int) -> None:
    try:
        if isinstance(data, SplicedBytes):
            pieces = data.pieces
            written_end = offset + os.pwritev(file, pieces[:_PIECES_PER_WRITE_MAX], offset)
        else:
            pieces = [data]
            written_end = offset + os.pwrite(file, data, offset)
        for piece in pieces:
            while written_end < offset + len(piece):  # after a short write, this raises the error
                rest = memoryview(piece)[written_end - offset :]
                written_end += os.pwrite(file, rest, written_end)
            offset += len(piece)
    except OSError as error:
        if error.errno in NO_SPACE_CODES:
            raise NoDiskSpace(f"no room on the disk: {error.strerror}") from error
        raise

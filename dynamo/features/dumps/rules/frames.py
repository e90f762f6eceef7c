"""The file of a dump: a first line, a frame with the header, and a frame for each page.

    frame      u32 length of the body | body (MessagePack, compressed by zlib) | checksum
    checksum   SHA-256 of the previous checksum (or the first line), the length and the body

As each checksum covers the one before, no frame can be left out, repeated or moved. The last page
says that it is the last, so a file that is cut off between two frames is noticed too.
"""

import hashlib
import zlib
from collections.abc import Callable, Iterator
from typing import Final, TypeVar

from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules.contents import (
    ENCODED_BYTES_MAX,
    DumpHeader,
    DumpPage,
    decode,
    encode,
)

_T = TypeVar("_T")

_NAME: Final = b"dynamo dump "
FIRST_LINE: Final = _NAME + b"1\n"
FIRST_LINES: Final = {1: FIRST_LINE, 2: _NAME + b"2\n"}
"""The first line of each format. The pages of format 2 also have chunks (`tries.py`)."""

_LENGTH_BYTES: Final = 4
_CHECKSUM_BYTES: Final = 32
_BODY_BYTES_MAX: Final = ENCODED_BYTES_MAX + 2**20  # zlib adds 0.03 % to what it cannot compress


class FrameWriter:
    """Encodes a dump's frames, each chained to the previous checksum or the file's first line."""

    def __init__(self, checksum: bytes = FIRST_LINE) -> None:
        self._checksum = checksum

    def encode_frame(self, content: DumpHeader | DumpPage) -> bytes:
        """The next frame.

        Raises:
            CodecError: a reader would refuse it for its size.
        """
        encoded = encode(content)
        if len(encoded) > ENCODED_BYTES_MAX:
            raise CodecError(
                f"a key's siblings total {len(encoded)} bytes, exceeding the dump limit of"
                f" {ENCODED_BYTES_MAX}; resolve the siblings first"
            )
        body = zlib.compress(encoded, 1)
        framed = len(body).to_bytes(_LENGTH_BYTES) + body
        self._checksum = _checksum(self._checksum, framed)
        return framed + self._checksum


class FrameReader:
    """Reads a dump, and returns nothing that it has not checked. Raises `CodecError`.

    Attributes:
        header: the dump's header.
        offset: where the last valid frame ends.
        checksum: that frame's checksum.
    """

    def __init__(self, read: Callable[[int], bytes]) -> None:
        """Read up to the first page. `read` returns fewer bytes than asked only at the end."""
        self._read = read
        line = read(len(FIRST_LINE))
        if not line:
            raise CodecError("the file is empty")
        if not line.startswith(_NAME):
            raise CodecError("the file was not created by `dynamo dump`")
        if line not in FIRST_LINES.values():
            raise CodecError(f"dump format {line[len(_NAME) :]!r} is not supported by this version")
        self.offset = len(line)
        self.checksum = line
        self.header = self._next_frame(DumpHeader)

    def read_pages(self) -> Iterator[DumpPage]:
        """All pages. The dump is complete only if the iteration ends without an error."""
        partition = 0
        while partition < self.header.partitions:
            page = self._next_frame(DumpPage)
            partition = page.cursor.partition
            yield page
        if self._read(1):
            raise CodecError(f"unexpected trailing data at byte {self.offset:,}")

    def _next_frame(self, shape: type[_T]) -> _T:
        length = self._read_exactly(_LENGTH_BYTES)
        if int.from_bytes(length) > _BODY_BYTES_MAX:
            raise self._damage_error("has an invalid length")
        body = self._read_exactly(int.from_bytes(length))
        checksum = self._read_exactly(_CHECKSUM_BYTES)
        if checksum != _checksum(self.checksum, length + body):
            raise self._damage_error("does not match its checksum")
        inflater = zlib.decompressobj()
        try:
            encoded = inflater.decompress(body, ENCODED_BYTES_MAX + 1)
            if not inflater.eof or len(encoded) > ENCODED_BYTES_MAX:
                raise self._damage_error(
                    f"decompresses to more than {ENCODED_BYTES_MAX} bytes or is incomplete"
                )
            content = decode(encoded, shape)
        except (zlib.error, BadRequest) as error:
            raise self._damage_error(f"cannot be decoded: {error}") from error
        self.offset += len(length) + len(body) + len(checksum)
        self.checksum = checksum
        return content

    def _read_exactly(self, size: int) -> bytes:
        data = self._read(size)
        if len(data) < size:
            raise CodecError(
                f"the file is truncated: the frame at byte {self.offset:,} is incomplete"
            )
        return data

    def _damage_error(self, how: str) -> CodecError:
        return CodecError(
            f"the file is damaged or was modified: the frame at byte {self.offset:,} {how}"
        )


def _checksum(before: bytes, framed: bytes) -> bytes:
    made = hashlib.sha256(before)
    made.update(framed)
    return made.digest()

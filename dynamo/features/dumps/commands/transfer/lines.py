"""The lines of a text file, however it was saved: any line ends, any encoding of Unicode, gzip."""

import codecs
import gzip
import io
import json
import zlib
from collections.abc import Iterator
from typing import Final

from dynamo.errors import BadRequest

LINE_CHARS_MAX: Final = 128 * 2**20
"""The limit for a line's length. The largest object that a node takes by default fits as base64."""

MARK: Final = "\ufeff"
"""A byte order mark, which precedes a record in the middle of concatenated files."""

_END_OF_FILE: Final = "\x1a"
"""Ctrl-Z, which Windows's `copy a+b` appends. It must not become part of the last value."""

_MARKED: Final = ("utf-8-sig", "utf-16", "utf-32")
"""What `json.detect_encoding` returns for a file with a byte order mark."""

Line = tuple[int, str]
"""The number of a line, from 1, and its text with the line end that the file has."""

_GZIP: Final = b"\x1f\x8b"
COMPRESSED: Final = (_GZIP, b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh91AY&")
"""How files of gzip, zstd, xz and bzip2 begin."""

_NO_TEXT: Final = {
    (
        b"PK\x03\x04",
        b"\xd0\xcf\x11\xe0",
    ): "the file is a workbook or an archive; save the table as CSV",
    COMPRESSED: "the file is compressed; decompress it first, for example `xzcat FILE | dynamo"
    " import BUCKET -`",
}

_UNDECODABLE: Final = "\udfff"
"""A lone surrogate that replaces undecodable bytes, so that their line can be reported.

Valid text never decodes to it.
"""

codecs.register_error("dynamo.mark", lambda error: (_UNDECODABLE, getattr(error, "end", 0)))


class BadLine(BadRequest):
    """A line of a file cannot be imported."""

    def __init__(self, number: int, cause: object) -> None:
        super().__init__(f"line {number}: {cause}")


def read_numbered_lines(file: io.BufferedReader, encoding: str | None) -> Iterator[Line]:
    """The numbered lines of a file, which is left open.

    `encoding` replaces the default of UTF-8. Only a byte order mark overrides it.

    Raises:
        BadLine: a line is too long, or cannot be decoded.
    """
    number = 0
    try:
        with_gzip = gzip.GzipFile(fileobj=file, mode="rb") if file.peek(2)[:2] == _GZIP else file
        for number, line in _decoded(with_gzip, encoding):
            yield number, line
    except (EOFError, gzip.BadGzipFile, zlib.error) as error:
        raise BadLine(number + 1, f"the gzip file is truncated or damaged ({error})") from None


def _decoded(file: io.BufferedReader | gzip.GzipFile, encoding: str | None) -> Iterator[Line]:
    start = file.peek(8)[:8]
    for starts, cause in _NO_TEXT.items():
        if start.startswith(starts):
            raise BadLine(1, cause)
    detected = json.detect_encoding(start)
    # Detection also supplies the byte order that a name such as "utf-16" leaves open.
    if encoding is None or detected in _MARKED or detected.startswith(codecs.lookup(encoding).name):
        encoding = detected
    text = io.TextIOWrapper(file, encoding, errors="dynamo.mark", newline="")
    try:
        for number, line in enumerate(iter(lambda: text.readline(LINE_CHARS_MAX), ""), start=1):
            if len(line) == LINE_CHARS_MAX:
                raise BadLine(number, f"the line is longer than {LINE_CHARS_MAX} characters")
            if "\0" in line:
                raise BadLine(
                    number, "unexpected NUL character; the file is damaged or is not a text file"
                )
            if _UNDECODABLE in line:
                raise BadLine(
                    number,
                    f"the text is not valid {encoding}. Save the file as UTF-8, or specify its"
                    " encoding, such as --encoding cp1252 for Excel in Western Europe and the"
                    " Americas",
                )
            yield number, line.rstrip(_END_OF_FILE)
    except UnicodeError as error:  # from a codec such as idna, which takes no error handler
        raise BadLine(1, f"cannot decode the file as {encoding} ({error})") from None
    finally:
        if not file.closed:
            text.detach()

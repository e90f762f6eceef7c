"""Decodes every text file that a user gives to a command, as editors and shells save them.

That is UTF-8, UTF-16 or UTF-32, with or without a byte order mark: Windows PowerShell's `>` writes
UTF-16, and Excel and some editors begin UTF-8 with the mark.
"""

import codecs
import json
from typing import IO, Final

MARK: Final = "\ufeff"
"""A byte order mark. Concatenated files may also have one before a record in the middle."""

END_OF_FILE: Final = "\x1a"
"""The Ctrl-Z character, which Windows's `copy a+b` and old programs append to a text file."""

FILE_BYTES_MAX: Final = 16 * 2**20

_MARKS: Final = {  # UTF-32 first: its little-endian mark begins with UTF-16's
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}


class NotTextError(ValueError):
    """A file cannot be read as text. The message shows none of it, since it may be a secret."""


def encoding_of(start: bytes, named: str | None = None) -> str:
    """The encoding of a file, by its first four bytes. A byte order mark overrides `named`.

    Decoding with the returned encoding leaves the byte order mark in the text.
    """
    for mark, encoding in _MARKS.items():
        if start.startswith(mark):
            return encoding
    # Our formats all begin with ASCII, so zero bytes reveal the character width and byte order.
    if named is None:
        return json.detect_encoding(start)
    if (name := codecs.lookup(named).name) in ("utf-16", "utf-32"):
        return f"{name}-be" if start.startswith(b"\0") else f"{name}-le"
    return named


def decode_text(content: bytes) -> str:
    """The text of a whole file, with the line ends that it has. Raises `NotTextError`."""
    encoding = encoding_of(content[:4])
    try:
        return content.decode(encoding).lstrip(MARK).rstrip(END_OF_FILE)
    except UnicodeDecodeError as error:
        line = content[: error.start].decode(encoding).count("\n") + 1
    raise NotTextError(f"line {line} is not valid {encoding[:6].upper()}; save the file as UTF-8")


def read_text(file: IO[bytes], bytes_max: int = FILE_BYTES_MAX) -> str:
    """The text of an open file.

    Raises:
        NotTextError: it is longer than `bytes_max`, or is no text.
        OSError: it cannot be read.
    """
    content = file.read(bytes_max + 1)
    if len(content) > bytes_max:
        raise NotTextError(
            f"the file is larger than {bytes_max:,} bytes; check that it is the right file"
        )
    return decode_text(content)

"""Decodes every text file that a user gives to a command, as editors and shells save them.

That is UTF-8, UTF-16 or UTF-32, with or without a byte order mark: Windows PowerShell's `>` writes
UTF-16, and Excel and some editors begin UTF-8 with the mark.
"""

import json
from typing import IO, Final

FILE_BYTES_MAX: Final = 16 * 2**20


class NotTextError(ValueError):
    """A file cannot be read as text. The message shows none of it, since it may be a secret."""


def decode_text(content: bytes) -> str:
    """The text of a whole file, with the line ends that it has. Raises `NotTextError`."""
    try:
        # A tool that keeps a file's mark and adds its own leaves two.
        return content.decode(json.detect_encoding(content)).lstrip("\ufeff")
    except UnicodeDecodeError as error:
        encoding = error.encoding
        line = error.object[: error.start].decode(encoding).count("\n") + 1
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

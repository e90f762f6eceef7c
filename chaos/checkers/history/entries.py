"""Parses a history file into JSON objects, each with the position where it begins.

The documented format is one object per line. JSON arrays, multi-line objects, a byte-order mark,
UTF-16 (which PowerShell writes) and gzip can be recognised unambiguously, so they are accepted too.
"""

import gzip
import io
import json
import re
import zlib
from collections.abc import Iterator
from decimal import Decimal
from typing import Final, NamedTuple

from chaos.errors import RecordingError

BYTES_MAX: Final = 100_000_000
"""The maximum file size after decompression. Reading takes three times as much memory."""

_GZIP: Final = b"\x1f\x8b"
_BETWEEN: Final = re.compile(r"[\s,\[\]\ufeff]*")
_SHOWN_MAX: Final = 40


class JsonEntry(NamedTuple):
    """One JSON object; `position` is `line 7`, or `line 1, object 7` if it shares its line."""

    position: str
    fields: dict[str, object]


def _parse_number(text: str) -> int | float:
    """Parse a JSON number: a whole one (`12.0`, `1.2e1`) to an exact int, others to a float."""
    nearest = float(text)
    if not nearest:
        return 0
    is_whole = nearest.is_integer() and (exact := Decimal(text)) == int(exact)
    return int(exact) if is_whole else nearest


DECODER: Final = json.JSONDecoder(parse_float=_parse_number)


def parse_entries(content: bytes) -> Iterator[JsonEntry]:
    """Yield the JSON objects in a file.

    Raises:
        RecordingError: the file is too large, or contains something other than JSON objects.
    """
    text = _text(content)
    line = 1
    in_line = 0
    counted_to = 0
    at = _end_of_gap(text, 0)
    while at < len(text):
        passed = text.count("\n", counted_to, at)
        line = line + passed
        in_line = 1 if passed else in_line + 1
        counted_to = at
        position = f"line {line}" if in_line == 1 else f"line {line}, object {in_line}"
        if text[at] != "{":
            raise RecordingError(f"{position}: expected a JSON object, got {_shown(text, at)}")
        try:
            fields, end = DECODER.raw_decode(text, at)
        except json.JSONDecodeError as error:
            raise RecordingError(
                f"{position}: expected a complete JSON object, got {_shown(text, at)}: {error.msg}"
                f" at {_shown(text, error.pos)}"
            ) from None
        except (ValueError, RecursionError) as error:
            raise RecordingError(f"{position}: cannot parse the JSON object: {error}") from None
        yield JsonEntry(position, fields)
        at = _end_of_gap(text, end)


def _end_of_gap(text: str, at: int) -> int:
    gap = _BETWEEN.match(text, at)
    return at if gap is None else gap.end()


def _shown(text: str, at: int) -> str:
    """The rest of the line from `at`, shortened and quoted for an error message."""
    rest = text[at : at + _SHOWN_MAX].partition("\n")[0].rstrip()
    return repr(rest) if rest else "the end of the line"


def _text(content: bytes) -> str:
    if content.startswith(_GZIP):
        content = _unpacked(content)
    if len(content) > BYTES_MAX:
        raise RecordingError(
            f"history exceeds the limit of {BYTES_MAX // 1_000_000} MB; check it in parts"
        )
    try:
        text = content.decode(json.detect_encoding(content))
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        got = content[error.start : error.start + 1]
        raise RecordingError(f"line {line}: invalid UTF-8 byte 0x{got.hex()}") from None
    return text if "\n" in text else text.replace("\r", "\n")


def _unpacked(content: bytes) -> bytes:
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(content)) as packed:
            return packed.read(BYTES_MAX + 1)
    except (EOFError, OSError, zlib.error) as error:
        raise RecordingError(f"truncated or corrupt gzip file: {error}") from None

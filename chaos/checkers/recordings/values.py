"""Self-describing values: each names its key, its writer and the number of the write.

A reader can therefore check that a value is intact and belongs to its key, and can tell which write
stored it.

A value's *name* is these fields and a checksum. A long value is its name followed by filler bytes,
which are derived from the name. Recordings therefore keep only the name, which
`verified_value_name` returns only if every byte is as it was written.
"""

import zlib
from base64 import b64encode
from dataclasses import dataclass
from functools import cache, lru_cache
from hashlib import shake_128
from typing import Final

SEPARATOR = "|"

_NOISE_BYTES: Final = 1_000_003
"""A prime, so that the noise does not repeat at a multiple of any block size."""

_CONTENT_TYPES: Final = ("text/plain", "text/csv", "application/x-lab")

Metadata = tuple[tuple[str, str], ...]

_FIELDS_MAX: Final = 6
_UNKNOWN_BYTES_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class TaggedValue:
    """A value that the lab writes. `str()` gives its name: its fields and a checksum, no filler.

    Attributes:
        key: the key that it was written to.
        client: the client that wrote it.
        number: which of the client's writes it is.
        payload: the workload's content, e.g. the elements of a set; it contains no `SEPARATOR`.
        filler_bytes: how much filler follows the name.
    """

    key: str
    client: str
    number: int
    payload: str = ""
    filler_bytes: int = 0

    def __str__(self) -> str:
        fields = [self.key, self.client, str(self.number), self.payload]
        if self.filler_bytes:
            fields.append(str(self.filler_bytes))
        head = SEPARATOR.join(fields)
        return f"{head}{SEPARATOR}{zlib.crc32(head.encode()):08x}"

    @property
    def content_type(self) -> str:
        """The Content-Type to store. It is derived from `number`, so that a reader can check it."""
        return _CONTENT_TYPES[self.number % len(_CONTENT_TYPES)]

    @property
    def meta(self) -> Metadata:
        """The user metadata to store with the value. It names the writing client."""
        return (("by", self.client),)

    @property
    def body(self) -> bytes:
        """The bytes to store: the value's name, and then its filler."""
        name = str(self).encode()
        if not self.filler_bytes:
            return name
        return b"".join((name, SEPARATOR.encode(), _filler(name, self.filler_bytes)))


@lru_cache(maxsize=16)
def make_incompressible_text(size_bytes: int) -> str:
    """Text that nodes cannot shrink by compression, for filling disks and links."""
    return b64encode(shake_128(b"text").digest(size_bytes)).decode()[:size_bytes]


def parse_value_name(text: str) -> TaggedValue | None:
    """Parse the name of a value; None if it is damaged."""
    head, _, check = text.rpartition(SEPARATOR)
    fields = head.split(SEPARATOR)
    if len(fields) not in (4, 5) or not all(map(str.isdecimal, (fields[2], *fields[4:]))):
        return None
    if check != f"{zlib.crc32(head.encode()):08x}":
        return None
    key, client, number, payload, *filler_bytes = fields
    return TaggedValue(key, client, int(number), payload, *map(int, filler_bytes))


def verified_value_name(
    body: bytes, content_type: str | None = None, meta: Metadata | None = None
) -> str:
    """Verify the bytes of a stored value, and its content type and metadata if they are given.

    Returns:
        The value's name if every byte is as it was written. Otherwise a description of the damage,
        which `parse_value_name` rejects.
    """
    fields = body.split(SEPARATOR.encode(), _FIELDS_MAX)
    name = SEPARATOR.encode().join(fields[:_FIELDS_MAX])
    text = name.decode(errors="backslashreplace")
    value = parse_value_name(text)
    if value is None:
        begins = body[:_UNKNOWN_BYTES_MAX].decode(errors="backslashreplace")
        is_all = len(body) <= _UNKNOWN_BYTES_MAX
        return begins if is_all else f"unrecognized value of {len(body)} bytes: {begins}"
    filler = b"".join(fields[_FIELDS_MAX:])
    if len(filler) != value.filler_bytes:
        return f"{value.filler_bytes} bytes of filler expected, got {len(filler)}: {text}"
    if filler != _filler(name, len(filler)):
        return f"{value.filler_bytes} bytes of filler do not match what was written: {text}"
    if content_type not in (None, value.content_type):
        return f"content type {content_type}, written as {value.content_type}: {text}"
    if meta is not None and meta != value.meta:
        return f"metadata {dict(meta)}, written as {dict(value.meta)}: {text}"
    return text


@cache
def _noise() -> bytes:
    return shake_128(b"filler").digest(_NOISE_BYTES)


def _filler(name: bytes, size: int) -> bytes:
    """A slice of the fixed pseudo-random bytes, from an offset that the name determines.

    It runs for every write and every check of a value, so it copies bytes and does not hash: for
    200 KiB, that takes 0.1 ms instead of 0.7.
    """
    begin = zlib.crc32(name) % _NOISE_BYTES
    repeated = _noise() * ((begin + size) // _NOISE_BYTES + 1)
    return repeated[begin : begin + size]

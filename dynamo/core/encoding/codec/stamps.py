"""Reads and replaces the ordering stamps of encoded values, and reads their locks."""

import re
import struct
from typing import Final

from dynamo.core.encoding.codec.heads import LONG_HEAD, decode_head, pack_head
from dynamo.core.encoding.codec.lengths import U32_BYTES, length_at, lengths_at, pack_length
from dynamo.core.ids import ACTOR_BYTES, Dot
from dynamo.core.versioning.siblings import (
    Encoded,
)
from dynamo.errors import CodecError

STAMPED: Final = 0xC4
"""The first byte of a stamped data type state. The stamp's length and the stamp follow."""

LOCK_START: Final = b"\xc5L"
"""Begins a lock (`frame_lock`). It follows a data type's stamp, or an object's version."""

SHORT_LOCK_BYTES_MAX: Final = 255

may_have_lock = re.compile(rb"(?!\0\0\0[\0-\x5f])|.{0,160}" + LOCK_START, re.DOTALL).match
"""A quick test of an encoded value. It is false for nearly all with a short header and no lock."""

_ORDER = struct.Struct(f">2s36sc{ACTOR_BYTES}sQ")
ORDER_BYTES = _ORDER.size
_ORDER_START, _VERSION_START = b"\xc4\x24", b"\xc1"  # no msgpack value begins with C1
match_stamped_head = re.compile(
    rb"\x99\xa0\xa0\x90\x90\x90"  # no content type, encoding or entries
    rb"\xcf\0\0.{6}(?:\xc0|\xcf\0\0(.{6}))"  # the write time, and the expiry if there is one
    rb"(?:[\x01-\x7f]|\xcc[\x80-\xff])[\xc0\xc2]\xc4",  # the state's length, not deleted, `STAMPED`
    re.DOTALL,
).fullmatch


def match_stamped_value(encoded: bytes) -> re.Match[bytes] | None:
    """Match the header of a typical Redis key, without decoding it; None for other states.

    Such a key has one live value with an ordering stamp. Group 1 is its expiry time, if any.
    """
    try:
        at = U32_BYTES + length_at(encoded)[0]
        size, head = lengths_at(encoded, at)
    except struct.error:
        return None
    is_single = at + U32_BYTES + size == len(encoded) and head < size - U32_BYTES
    return match_stamped_head(encoded, at + 8, at + 9 + head) if is_single else None


def are_all_stamped(encoded: bytes) -> bool:
    """Whether there are siblings, and each has an ordering stamp. Never raises."""
    return match_stamped_value(encoded) is not None or all(stamps_in(encoded) or [b""])


def stamps_in(encoded: bytes) -> list[bytes]:
    """The ordering stamp of each encoded sibling, or b"" where it has none. Never raises."""
    found = []
    end = len(encoded)
    try:
        at: int = U32_BYTES + length_at(encoded)[0] if encoded else 0
        while at < end:
            found.append(stamp_of(encoded, at + U32_BYTES))
            at += U32_BYTES + length_at(encoded, at)[0]
    except struct.error:
        pass
    return found


def stamp_of(value: Encoded, at: int = 0) -> bytes:
    """The stamp (`versioning/stamps.py`) of the encoded value that begins at `at`, or b"".

    Never raises.
    """
    try:
        head = at + U32_BYTES
        state: int = head + length_at(value, at)[0]
        if value[head] != LONG_HEAD or value[state] != STAMPED:
            return b""
        # The header's last number is the length of the data type state. If it is 0, the byte that
        # looked like `STAMPED` belongs to the body.
        if not (value[state - 2] or decode_head(bytes(value[head:state]))[-2]):
            return b""
        return bytes(value[state + 2 : state + 2 + value[state + 1]])
    except (struct.error, IndexError, CodecError):
        return b""


def frame_lock(lock: bytes) -> bytes:
    """A lock with its marker and length. A long one has the length 0, and then a 32-bit length."""
    if len(lock) <= SHORT_LOCK_BYTES_MAX:
        return b"%b%c%b" % (LOCK_START, len(lock), lock)
    return b"%b\0%b%b" % (LOCK_START, pack_length(len(lock)), lock)


def lock_span(data: Encoded, at: int) -> tuple[int, int]:
    """The offsets of the lock whose frame begins at `at`; `at` twice if no frame begins there."""
    start = at + len(LOCK_START) + 1
    if data[at : start - 1] != LOCK_START or len(data) < start:
        return at, at
    if size := data[start - 1]:
        return start, start + size
    return start + U32_BYTES, start + U32_BYTES + int.from_bytes(data[start : start + U32_BYTES])


def lock_of(value: Encoded) -> bytes:
    """The encoded lock (`datatypes/locks.py`) of an encoded value, or b"". Never raises."""
    if not (stamp := stamp_of(value)):
        return b""
    at = U32_BYTES + length_at(value)[0] + 2 + len(stamp)
    if value[at : at + 1] == _VERSION_START:
        return _lock_in_object(value)
    start, end = lock_span(value, at)
    return bytes(value[start:end])


def _lock_in_object(value: Encoded) -> bytes:
    state = U32_BYTES + length_at(value)[0]
    start, end = lock_span(value, state + ORDER_BYTES)
    if start == end:
        return b""
    try:  # without a lock or a ledger, these bytes are the start of a client's body
        state_bytes = decode_head(bytes(value[U32_BYTES:state]))[-2]
    except CodecError:
        return b""
    return bytes(value[start:end]) if end <= state + state_bytes else b""


def without_lock(value: Encoded) -> Encoded:
    """A valid encoded value without its lock."""
    if not lock_of(value):
        return value
    state = U32_BYTES + length_at(value)[0]
    *fields, state_bytes, deleted = decode_head(bytes(value[U32_BYTES:state]))
    start = state + (ORDER_BYTES if consistent_version_of(value) else 2 + value[state + 1])
    size = lock_span(value, start)[1] - start
    head: bytes = pack_head((*fields, state_bytes - size, deleted))
    return b"".join((pack_length(len(head)), head, value[state:start], value[start + size :]))


def without_stamp(value: bytes) -> bytes:
    """A valid encoded value without its stamp and lock, which merges like an unordered write."""
    state = U32_BYTES + length_at(value)[0]
    *fields, state_bytes, deleted = decode_head(value[U32_BYTES:state])
    if not state_bytes or value[state] != STAMPED:
        return value
    stamp_bytes = state_bytes if consistent_version_of(value) else 2 + value[state + 1]
    if lock_of(value):
        return without_stamp(bytes(without_lock(value)))
    head: bytes = pack_head((*fields, state_bytes - stamp_bytes, deleted))
    return b"".join((pack_length(len(head)), head, value[state + stamp_bytes :]))


def with_stamp_and_version(
    value: Encoded, stamp: bytes, version: Dot, ledger: bytes = b"", lock: bytes = b""
) -> bytes:
    """Set the stamp, version, ledger and lock of a valid value, for a consistent bucket."""
    if lock:
        ledger = frame_lock(lock) + ledger
    head_end = U32_BYTES + length_at(value)[0]
    *fields, state_bytes, deleted = decode_head(bytes(value[U32_BYTES:head_end]))
    head: bytes = pack_head((*fields, ORDER_BYTES + len(ledger), deleted))
    order = _ORDER.pack(_ORDER_START, stamp, _VERSION_START, *version)
    return b"".join(
        (pack_length(len(head)), head, order, ledger, memoryview(value)[head_end + state_bytes :])
    )


def consistent_version_of(value: Encoded) -> Dot | None:
    """The version of a value in a consistent bucket; None for any other value. Never raises.

    `with_stamp_and_version` stores it.
    """
    if not stamp_of(value):
        return None
    state = U32_BYTES + length_at(value)[0]
    return version_in(bytes(value[state : state + ORDER_BYTES]))


def ledger_of(value: Encoded) -> bytes:
    """The ledger (`core/retries/ledger.py`) of a valid encoded value, or b"" if it has none."""
    start = U32_BYTES + length_at(value)[0]
    state_bytes = decode_head(bytes(value[U32_BYTES:start]))[-2]
    if state_bytes <= ORDER_BYTES or not version_in(bytes(value[start : start + ORDER_BYTES])):
        return b""
    _, lock_end = lock_span(value, start + ORDER_BYTES)
    return bytes(value[lock_end : start + state_bytes])


def version_in(state: bytes) -> Dot | None:
    """The version in a consistent object's order field, or None for any other state."""
    if len(state) < ORDER_BYTES or state[0] != STAMPED:
        return None
    start, _, version_start, actor, counter = _ORDER.unpack_from(state)
    return (
        Dot(actor, counter) if start == _ORDER_START and version_start == _VERSION_START else None
    )

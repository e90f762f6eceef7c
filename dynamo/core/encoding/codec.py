"""The encodings of siblings, clocks, contexts and values, on disk and between nodes.

Encoded siblings begin with their clock, so replicas can be compared by clock bytes alone, and a
clock can be read without the values (Dynamo §4.4, §4.7):

    siblings   u32 length of the clock | clock | per live value: u32 length, value
    clock      per actor, sorted: actor (8 bytes) | counter (u64) | live values (u32)
    context    version (1 byte) | per actor, sorted: actor (8 bytes) | counter (u64) | CRC-32
               version 1 names all actors, version 2 only the actors of live values (`ShortContext`)
               version 3 (feature level 5): a hash of the key (8 bytes), then version 1 or 2
    value      u32 length of the head (its header) | head (msgpack) | state of a data type | body
    head       content type, encoding, metadata, links, indexes, time, deleted; a value that expires
               or has a state (level 2) has its expiry time and the state's length before `deleted`
               `deleted` is nil in a live value with a compressed body (`compression.py`, level 5)
               the width of the content type's length records the conflict policy of the write:
               str 32 for siblings, str 16 for the latest value, the shortest form for none. These
               are the same text to every msgpack decoder, so the policy needs no feature level
    order      stands in the place of that state in an object of a consistent bucket (level 6):
               C4 24 | stamp (36 bytes) | C1 | version: actor (8 bytes), counter (u64)

Numbers are big-endian. Values stand in the order of the clock, newest first for each actor. The
empty state is b"", and so is its clock.

Equal states have equal bytes: the fixed layout has exactly one form for each clock, and decoders
refuse every other form. It is as fast as msgpack, which would save 5 of 20 bytes per entry.

Only an encoded value can be compressed: a `Value` always has the body that its client wrote.

Decoders accept any input and raise only CodecError. They use at most a small multiple of the input
size, plus a fixed amount, of memory.
"""

import re
import struct
import zlib
from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import starmap
from typing import Annotated, Final

import msgpack
import msgspec

from dynamo.core.encoding.compression import (
    BODY_BYTES_MAX,
    BODY_BYTES_MIN,
    SAVINGS_FIELD_BYTES,
    compress_body,
    decompress_body,
)
from dynamo.core.encoding.packed_items import count_msgpack_items
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import TOUCH_TYPE, VALUE_ENTRIES_MAX, Link, Value, make_value
from dynamo.core.versioning.siblings import (
    EMPTY,
    WHOLE_CONTEXT_ACTORS_MAX,
    Context,
    DottedVersionVector,
    Encoded,
    Entry,
    ShortContext,
    Siblings,
)
from dynamo.errors import BadRequest, CodecError

CONTEXT_COUNTER_MAX = 2**48
"""The highest counter that a context may contain.

An actor lives as long as a process and needs nine years to get here at a million writes a second,
so no genuine context is refused. A client can make up a context, and a write with it mints a dot
above its counters. This limit keeps such dots far from overflowing 64 bits. A made-up context harms
only the key that is written with it: that key's contexts can exceed the limit, and are then
refused.
"""

CONTEXT_ACTORS_MAX = 4096
"""The most actors in a context.

Real contexts have fewer, because a large one lists only the actors of live values.
"""

KEY_HASH_BYTES: Final = 8

STATE_ENTRIES_MAX = 2**21
"""The most actors and values of a state together: twice the highest `siblings_max`."""

_STATE_OF_LEVEL_4: Final = 0x95  # first byte of a level 4 data type state (`datatypes/versions.py`)

STAMPED: Final = 0xC4
"""The first byte of a stamped data type state. The stamp's length and the stamp follow."""

UNDECIDED: Final = -1
"""Returned by `latest_stored_expiry_ms` if siblings may change each other's expiry.

The caller must then decode the siblings.
"""

VIEWED_BYTES_MIN: Final = 2**20
"""A value of at least this size is decoded as a `memoryview`. Copying 40 MB would take 30 ms."""

_MAY_CANCEL_SIBLINGS: Final = (_STATE_OF_LEVEL_4, STAMPED)
_TIME_MS_MAX = 2**53  # 285,000 years
_COUNTER_MAX = 2**63  # in states from peers: half of the 64-bit range stays free for new dots
_WHOLE, _HEADS = b"\x01", b"\x02"  # a context's version byte: all actors, or only live ones
_BOUND_CONTEXT_VERSION = b"\x03"
_CHECKSUM_BYTES = 4
_METADATA_ITEMS_MAX = 16 * VALUE_ENTRIES_MAX  # a link is 4 items, a pair 3

_BAD_ENTRY = "a clock entry out of order or of bounds: actor {!r}, counter {}, {} live values"

_U32 = struct.Struct(">I")
_U32_BYTES = _U32.size
_CLOCK_ENTRY = struct.Struct(f">{ACTOR_BYTES}sQI")
_CONTEXT_ENTRY = struct.Struct(f">{ACTOR_BYTES}sQ")

_ORDER = struct.Struct(f">2s36sc{ACTOR_BYTES}sQ")
_ORDER_BYTES = _ORDER.size
_ORDER_START, _VERSION_START = b"\xc4\x24", b"\xc1"  # no msgpack value begins with C1

# Most states have one actor and one value. This struct unpacks all that precedes that value.
_ONE_VALUE_HEADER = struct.Struct(f">I{ACTOR_BYTES}sQII")
_ONE_VALUE_HEADER_BYTES = _ONE_VALUE_HEADER.size
_ENTRY_BYTES = _CLOCK_ENTRY.size

# Texts hold header bytes decoded with surrogateescape.
_TEXT_ERRORS: Final = "surrogateescape"
_Pairs = tuple[tuple[str, str], ...]
_ShortHead = tuple[str, str, _Pairs, tuple[Link, ...], _Pairs, int, bool | None]
_Head = tuple[str, str, _Pairs, tuple[Link, ...], _Pairs, int, int | None, int, bool | None]
_HEAD_TYPES = [
    (str, str, tuple, tuple, tuple, int, expiry, int, deleted)
    for expiry in (int, type(None))
    for deleted in (bool, type(None))
]
_SHORT_FIELDS = 7
_LONG = 0x99  # msgpack's tag for a head of 9 fields, which has an expiry and a state length
# One Packer for all values: creating one costs more than packing a head.
_pack_head = msgpack.Packer(unicode_errors=_TEXT_ERRORS).pack
# Most value heads are valid UTF-8 and have no metadata, links or indexes. msgspec decodes and
# validates such a head in one call.
_Number = Annotated[int, msgspec.Meta(ge=0, le=_TIME_MS_MAX)]
_decode_plain_short: Callable[[bytes], _ShortHead] = msgspec.msgpack.Decoder(
    tuple[str, str, tuple[()], tuple[()], tuple[()], _Number, bool | None]
).decode
_decode_plain_long: Callable[[bytes], _Head] = msgspec.msgpack.Decoder(
    tuple[str, str, tuple[()], tuple[()], tuple[()], _Number, _Number | None, _Number, bool | None]
).decode


class _IndexedHead(msgspec.Struct, array_like=True, gc=False):
    """The first fields of a value's header, of which only the index entries are decoded."""

    content_type: msgspec.Raw
    encoding: msgspec.Raw
    meta: msgspec.Raw
    links: msgspec.Raw
    indexes: Annotated[list[tuple[str, str]], msgspec.Meta(max_length=VALUE_ENTRIES_MAX)]


_decode_indexed = msgspec.msgpack.Decoder(_IndexedHead).decode
_STAMPED_HEAD = re.compile(
    rb"\x99\xa0\xa0\x90\x90\x90"  # no content type, encoding or entries
    rb"\xcf\0\0.{6}(?:\xc0|\xcf\0\0(.{6}))"  # the write time, and the expiry if there is one
    rb"(?:[\x01-\x7f]|\xcc[\x80-\xff])[\xc0\xc2]\xc4",  # the state's length, not deleted, `STAMPED`
    re.DOTALL,
).fullmatch
_UNDERSCORE = ord("_")
_TRUE, _NIL = 0xC3, 0xC0  # in msgpack
_STR_8, _STR_16 = 0xD9, 0xDA
_LATEST_FORM, _SIBLINGS_FORM = b"\xda\0", b"\xdb\0\0\0"  # str 16 and 32, without the last byte
_length_at = _U32.unpack_from
_entry_at = _CLOCK_ENTRY.unpack_from
_lengths_at: Callable[[bytes, int], tuple[int, int]] = struct.Struct(">II").unpack_from
"""Reads the length of a value and the length of its header."""


# -- siblings and clocks -------------------------------------------------------------------------


def encode_siblings(state: Siblings) -> bytes:
    """A state as bytes; the same for equal states."""
    if not state.entries:
        return b""
    if len(state.entries) == 1:
        [(actor, (counter, live))] = state.entries.items()
        if len(live) == 1:
            return _ONE_VALUE_HEADER.pack(_ENTRY_BYTES, actor, counter, 1, len(live[0])) + live[0]
    clock: list[bytes] = []
    values: list[Encoded] = []
    for actor, (counter, live) in sorted(state.entries.items()):
        clock.append(_CLOCK_ENTRY.pack(actor, counter, len(live)))
        for value in live:
            values.append(_U32.pack(len(value)))
            values.append(value)
    return b"".join([_U32.pack(len(clock) * _CLOCK_ENTRY.size), *clock, *values])


def decode_siblings(encoded: bytes) -> Siblings:
    """The inverse of `encode_siblings`.

    Raises:
        CodecError: no state has these bytes.
    """
    if not encoded:
        return EMPTY
    value_bytes = len(encoded) - _ONE_VALUE_HEADER_BYTES
    if value_bytes >= 0:
        clock_bytes, actor, counter, live, size = _ONE_VALUE_HEADER.unpack_from(encoded)
        is_single = clock_bytes == _ENTRY_BYTES and live == 1 and size == value_bytes
        if is_single and 0 < counter <= _COUNTER_MAX:
            whole = encoded if size < VIEWED_BYTES_MIN else memoryview(encoded)
            return Siblings({actor: (counter, (whole[_ONE_VALUE_HEADER_BYTES:],))})
    if len(encoded) > STATE_ENTRIES_MAX and count_actors_and_values(encoded) > STATE_ENTRIES_MAX:
        raise CodecError(f"a state has at most {STATE_ENTRIES_MAX} actors and values")
    clock = clock_of(encoded)
    at = _U32_BYTES + len(clock)
    entries: dict[Actor, Entry] = {}
    before = b""
    try:
        for actor, counter, live in _CLOCK_ENTRY.iter_unpack(clock):
            if actor <= before or not live <= counter <= _COUNTER_MAX or not counter:
                raise CodecError(_BAD_ENTRY.format(actor, counter, live))
            before = actor
            if not live:
                entries[actor] = (counter, ())
                continue
            values: list[Encoded] = []
            for _ in range(live):
                start = at + _U32_BYTES
                at = start + _U32.unpack_from(encoded, at)[0]
                whole = encoded if at - start < VIEWED_BYTES_MIN else memoryview(encoded)
                values.append(whole[start:at])
            entries[actor] = (counter, tuple(values))
    except struct.error as error:
        raise CodecError(f"encoded siblings are cut short: {error}") from error
    if at != len(encoded):
        raise CodecError(f"encoded siblings of {at} bytes in {len(encoded)}")
    return Siblings(entries=entries)


def count_actors_and_values(encoded: bytes) -> int:
    """How many actors and values the encoded siblings declare. Raises as `clock_of`."""
    if has_one_sibling(encoded):
        return 2
    clock = clock_of(encoded)
    actors = len(clock) // _ENTRY_BYTES
    if actors > STATE_ENTRIES_MAX:
        return actors
    entries = _CLOCK_ENTRY.iter_unpack(clock[: actors * _ENTRY_BYTES])
    return actors + sum(live for _, _, live in entries)


def clock_of(encoded: bytes) -> bytes:
    """The encoded clock of encoded siblings; equal states have equal clocks.

    Raises:
        CodecError: too short to be encoded siblings.
    """
    if len(encoded) > _U32_BYTES:
        end: int = _U32_BYTES + _length_at(encoded)[0]
        if _U32_BYTES < end <= len(encoded):
            return encoded[_U32_BYTES:end]
    elif not encoded:
        return b""
    raise CodecError(f"not encoded siblings: {encoded[:32]!r}")


def highest_counter(clocks: Iterable[bytes], actor: Actor) -> int:
    """The highest counter of an actor in some valid encoded clocks; 0 if none has the actor."""
    entries = _CLOCK_ENTRY.iter_unpack(b"".join(clocks))
    return max([counter for one, counter, _ in entries if one == actor], default=0)


def decode_clock(clock: bytes) -> DottedVersionVector:
    """Decode a clock returned by `clock_of`.

    Raises:
        CodecError: no clock has these bytes.
    """
    entries: dict[Actor, tuple[int, int]] = {}
    before = b""
    try:
        for actor, counter, live in _CLOCK_ENTRY.iter_unpack(clock):
            if actor <= before or not live <= counter <= _COUNTER_MAX or not counter:
                raise CodecError(_BAD_ENTRY.format(actor, counter, live))
            before = actor
            entries[actor] = (counter, counter - live)
    except struct.error as error:
        raise CodecError(f"a clock of {len(clock)} bytes") from error
    return DottedVersionVector(entries=entries)


def supersedes(newer: bytes, held: bytes) -> bool:
    """Whether the encoded state `newer` is valid and strictly newer than the valid state `held`.

    If so, `newer` equals the merge of both. This is a fast path that copies nothing, and it also
    returns False if the two states have different actors, or `newer` has values of several actors.
    """
    try:
        end: int = _U32_BYTES + _length_at(held)[0]
        if newer[:_U32_BYTES] != held[:_U32_BYTES] or newer[:end] == held[:end]:
            return False
        clock_end = end
        for at in range(_U32_BYTES, clock_end, _ENTRY_BYTES):
            actor, counter, live = _entry_at(newer, at)
            known, seen, was_live = _entry_at(held, at)
            if actor != known or not seen <= counter <= _COUNTER_MAX:
                return False
            if counter - live < seen - was_live or (live and end > clock_end):
                return False
            for _ in range(live):
                end += _U32_BYTES + _length_at(newer, end)[0]
    except struct.error:
        return False
    return end == len(newer)


def has_one_sibling(encoded: bytes) -> bool:
    """Whether encoded siblings have one actor and one value, as most have."""
    if len(encoded) < _ONE_VALUE_HEADER_BYTES:
        return False
    clock_bytes, _, counter, live, size = _ONE_VALUE_HEADER.unpack_from(encoded)
    is_whole: bool = clock_bytes == _ENTRY_BYTES and size == len(encoded) - _ONE_VALUE_HEADER_BYTES
    return is_whole and 1 == live <= counter <= _COUNTER_MAX


def split_single_value(encoded: bytes) -> tuple[bytes, bytes]:
    """Split an encoded state of one value into (the state with that value removed, the value)."""
    return encoded[:_ENTRY_BYTES] + _U32.pack(0), encoded[_ONE_VALUE_HEADER_BYTES:]


def with_value_of_new_actor(seen: bytes, actor: Actor, value: bytes) -> bytes:
    """Return the encoded state `seen`, with `value` added as the first write of a new `actor`.

    `seen` is a state of one actor and no value, as `split_single_value` returns it.
    """
    clock = sorted((seen[_U32_BYTES:], _CLOCK_ENTRY.pack(actor, 1, 1)))
    return b"".join((_U32.pack(2 * _ENTRY_BYTES), *clock, _U32.pack(len(value)), value))


def latest_stored_expiry_ms(encoded: bytes) -> int | None:
    """The latest expiry time stored in the encoded siblings. Never raises.

    Returns 0 if all are tombstones, and `UNDECIDED` if siblings may change each other's expiry.
    Returns None if a sibling never expires or is malformed, or if there are no siblings. This runs
    for every stored state, so it decodes only the value headers that have an expiry field.
    """
    if usual := _match_stamped_value(encoded):
        return None if usual[1] is None else max(int.from_bytes(usual[1]), 1)
    end = len(encoded)
    latest_ms = count = lasting_count = 0
    is_typed = may_end = may_beat = False
    try:
        at: int = _U32_BYTES + _length_at(encoded)[0]
        while True:
            size, head = _lengths_at(encoded, at)
            if not 0 < head <= size - _U32_BYTES:
                return None
            may_beat |= encoded[at + 9] == _STR_16
            if encoded[at + 8] == _LONG:
                kind, _, _, _, _, _, at_ms, state_bytes, deleted = _decode_head(
                    encoded[at + 8 : at + 8 + head]
                )
                if deleted and kind == TOUCH_TYPE:
                    return UNDECIDED
                may_end |= state_bytes > 0 and encoded[at + 8 + head] in _MAY_CANCEL_SIBLINGS
                if not deleted and at_ms is None:
                    lasting_count += 1
                elif not deleted and at_ms is not None:
                    latest_ms, is_typed = max(at_ms, latest_ms, 1), is_typed or state_bytes > 0
            elif encoded[at + 7 + head] != _TRUE:
                lasting_count += 1
            at, count = at + _U32_BYTES + size, count + 1
            if at >= end:
                break
    except (struct.error, IndexError, CodecError):
        return None
    if at != end:
        return None
    # Siblings can end each other's lives: one may record a delete that cancels the others, or may
    # hide them as the newest write. Hiding matters only if some sibling expires or is deleted.
    # Usually none of a busy key's concurrent writes does, so they need no decoding.
    may_beat &= lasting_count < count
    if (may_end or may_beat) and count > 1 and (lasting_count or latest_ms):
        return UNDECIDED
    return (UNDECIDED if is_typed else None) if lasting_count else latest_ms


def _match_stamped_value(encoded: bytes) -> re.Match[bytes] | None:
    """Match the header of a typical Redis key, without decoding it; None for other states.

    Such a key has one live value with an ordering stamp. Group 1 is its expiry time, if any.
    """
    try:
        at = _U32_BYTES + _length_at(encoded)[0]
        size, head = _lengths_at(encoded, at)
    except struct.error:
        return None
    is_single = at + _U32_BYTES + size == len(encoded) and head < size - _U32_BYTES
    return _STAMPED_HEAD(encoded, at + 8, at + 9 + head) if is_single else None


def is_single_plain_value(encoded: bytes) -> bool:
    """Whether an encoded state is one live value without expiry, index entries or chunks.

    It decodes nothing, and so returns False for a few plain states too. Never raises.
    """
    try:
        # The offset of the first value's header: after the clock and three length fields.
        at = _length_at(encoded)[0] + 12
        size, head = _lengths_at(encoded, at - 8)
        if at + size - _U32_BYTES != len(encoded):
            return False
        end = at + head
        if encoded[at] != _LONG:
            return encoded[end - 1] != _TRUE and _UNDERSCORE not in encoded[at:end]
    except (struct.error, IndexError):
        return False
    return (stamped := _STAMPED_HEAD(encoded, at, end + 1)) is not None and stamped[1] is None


def are_all_stamped(encoded: bytes) -> bool:
    """Whether there are siblings, and each has an ordering stamp. Never raises."""
    return _match_stamped_value(encoded) is not None or all(stamps_in(encoded) or [b""])


def stamps_in(encoded: bytes) -> list[bytes]:
    """The ordering stamp of each encoded sibling, or b"" where it has none. Never raises."""
    found, end = [], len(encoded)
    try:
        at: int = _U32_BYTES + _length_at(encoded)[0] if encoded else 0
        while at < end:
            found.append(stamp_of(encoded, at + _U32_BYTES))
            at += _U32_BYTES + _length_at(encoded, at)[0]
    except struct.error:
        pass
    return found


def stamp_of(value: Encoded, at: int = 0) -> bytes:
    """The stamp (`versioning/stamps.py`) of the encoded value that begins at `at`, or b"".

    Never raises.
    """
    try:
        head = at + _U32_BYTES
        state: int = head + _length_at(value, at)[0]
        if value[head] != _LONG or value[state] != STAMPED:
            return b""
        # The header's last number is the length of the data type state. If it is 0, the byte that
        # looked like `STAMPED` belongs to the body.
        if not (value[state - 2] or _decode_head(bytes(value[head:state]))[-2]):
            return b""
        return bytes(value[state + 2 : state + 2 + value[state + 1]])
    except (struct.error, IndexError, CodecError):
        return b""


def without_stamp(value: bytes) -> bytes:
    """A valid encoded value without its stamp, so that it merges like an unordered write."""
    state = _U32_BYTES + _length_at(value)[0]
    *fields, state_bytes, deleted = _decode_head(value[_U32_BYTES:state])
    if not state_bytes or value[state] != STAMPED:
        return value
    stamp_bytes = _ORDER_BYTES if consistent_version_of(value) else 2 + value[state + 1]
    head: bytes = _pack_head((*fields, state_bytes - stamp_bytes, deleted))
    return b"".join((_U32.pack(len(head)), head, value[state + stamp_bytes :]))


def with_stamp_and_version(value: Encoded, stamp: bytes, version: Dot) -> bytes:
    """Add an ordering stamp and a version to a valid encoded value, for a consistent bucket."""
    head_end = _U32_BYTES + _length_at(value)[0]
    *fields, state_bytes, deleted = _decode_head(bytes(value[_U32_BYTES:head_end]))
    head: bytes = _pack_head((*fields, _ORDER_BYTES, deleted))
    order = _ORDER.pack(_ORDER_START, stamp, _VERSION_START, *version)
    return b"".join(
        (_U32.pack(len(head)), head, order, memoryview(value)[head_end + state_bytes :])
    )


def consistent_version_of(value: Encoded) -> Dot | None:
    """The version of a value in a consistent bucket; None for any other value. Never raises.

    `with_stamp_and_version` stores it.
    """
    if not stamp_of(value):
        return None
    state = _U32_BYTES + _length_at(value)[0]
    return _version_in(bytes(value[state : state + _ORDER_BYTES]))


def _version_in(state: bytes) -> Dot | None:
    if len(state) != _ORDER_BYTES:
        return None
    start, _, version_start, actor, counter = _ORDER.unpack(state)
    return (
        Dot(actor, counter) if start == _ORDER_START and version_start == _VERSION_START else None
    )


def index_entries(encoded: bytes) -> list[tuple[bytes, bytes]]:
    """The (field, term) pairs of the secondary indexes of all encoded siblings, as they are stored.

    This runs for every stored state, so only a header with an underscore, as in `_bin` or `_int`,
    is decoded. Never raises: a malformed value has no entries.
    """
    found: list[tuple[bytes, bytes]] = []
    try:
        at: int = _U32_BYTES + _length_at(encoded)[0] if encoded else 0
        while at < len(encoded):
            size, head = _lengths_at(encoded, at)
            if encoded.find(_UNDERSCORE, at + 8, at + 8 + head) > 0:
                found += _entries_in_head(encoded[at + 8 : at + 8 + head])
            at += _U32_BYTES + size
    except struct.error:
        pass
    return found


def _entries_in_head(head: bytes) -> list[tuple[bytes, bytes]]:
    try:
        return [(field.encode(), term.encode()) for field, term in _decode_indexed(head).indexes]
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        pass
    try:
        entries = _decode_any_head(head)[4]
    except CodecError:
        return []
    return [(f.encode("utf-8", _TEXT_ERRORS), t.encode("utf-8", _TEXT_ERRORS)) for f, t in entries]


# -- contexts ------------------------------------------------------------------------------------


class BoundContext(dict[Actor, int]):
    """A client's context that is valid only for the key with `key_hash` (`api/contexts.py`)."""

    __slots__ = ("key_hash", "unbound")

    def __init__(self, unbound: Context, key_hash: bytes) -> None:
        super().__init__(unbound)
        self.unbound, self.key_hash = unbound, key_hash


def encode_context(context: Context) -> bytes:
    """A context as opaque bytes for a client, which returns them unchanged."""
    version = _HEADS if isinstance(context, ShortContext) else _WHOLE
    payload = version + b"".join(starmap(_CONTEXT_ENTRY.pack, sorted(context.items())))
    return payload + zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES)


def bind_context_to_key(encoded: bytes, key_hash: bytes) -> bytes:
    """Make an encoded context valid for only one key, by adding that key's hash.

    If `key_hash` is empty, the context is returned unchanged.
    """
    if not key_hash:
        return encoded
    payload = _BOUND_CONTEXT_VERSION + key_hash + encoded[:-_CHECKSUM_BYTES]
    return payload + zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES)


def encoded_context_of(state: Siblings, key_hash: bytes = b"") -> bytes:
    """The encoded context of a state, bound to its key if `key_hash` is given."""
    if len(state.entries) > WHOLE_CONTEXT_ACTORS_MAX:
        return bind_context_to_key(encode_context(state.context()), key_hash)
    payload = (key_hash and _BOUND_CONTEXT_VERSION + key_hash) + _WHOLE
    for actor, (counter, _) in sorted(state.entries.items()):
        payload += _CONTEXT_ENTRY.pack(actor, counter)
    return payload + zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES)


def decode_context(data: bytes) -> dict[Actor, int]:
    """The inverse of `encode_context` and `bind_context_to_key`, for bytes from a client.

    The checksum detects accidents (truncated, from another store, differently encoded). It does not
    stop a client from making up a context.

    Raises:
        CodecError: not a context of this store, or above the limits.
    """
    payload = data[:-_CHECKSUM_BYTES]
    if not payload or zlib.crc32(payload) != int.from_bytes(data[-_CHECKSUM_BYTES:]):
        raise CodecError(f"not a context of this store ({len(data)} bytes)")
    key_hash = b""
    if payload[:1] == _BOUND_CONTEXT_VERSION and len(payload) > (start := 1 + KEY_HASH_BYTES):
        key_hash, payload = payload[1:start], payload[start:]
    version = payload[:1]
    if version not in (_WHOLE, _HEADS):
        raise CodecError(f"a context of unknown version {payload[0]}")
    count, rest = divmod(len(payload) - 1, _CONTEXT_ENTRY.size)
    if rest or count > CONTEXT_ACTORS_MAX:
        raise CodecError(f"a context of {len(data)} bytes, at most {CONTEXT_ACTORS_MAX} actors")
    context: dict[Actor, int] = {}
    before = b""
    for actor, counter in _CONTEXT_ENTRY.iter_unpack(memoryview(payload)[1:]):
        if actor <= before:
            raise CodecError("the actors of a context are not in order")
        if not 0 < counter <= CONTEXT_COUNTER_MAX:
            raise CodecError(f"a context claims counter {counter}, at most {CONTEXT_COUNTER_MAX}")
        context[Actor(actor)] = counter
        before = actor
    if version == _HEADS:
        context = ShortContext(context)
    return BoundContext(context, key_hash) if key_hash else context


# -- values --------------------------------------------------------------------------------------


def encode_value(value: Value, *, compress: bool = False, policy: Conflicts | None = None) -> bytes:
    """Encode a value. `compress` (feature level 5) compresses its body if that saves enough.

    If `policy` is given, that conflict policy is recorded instead of `value.policy`.

    Raises:
        BadRequest: too many entries of metadata, links or indexes.
    """
    meta, links, indexes = value.meta, value.links, value.indexes
    if (meta or links or indexes) and max(map(len, (meta, links, indexes))) > VALUE_ENTRIES_MAX:
        raise BadRequest(f"more than {VALUE_ENTRIES_MAX} metadata entries, links or index entries")
    body = value.body
    deleted: bool | None = value.deleted
    if compress and BODY_BYTES_MIN <= len(body) <= BODY_BYTES_MAX and not deleted:
        body, deleted = (small, None) if (small := compress_body(body)) else (body, False)
    head: tuple[object, ...] = (
        value.content_type,
        value.content_encoding,
        meta,
        links,
        indexes,
        value.modified_at_ms,
        deleted,
    )
    state = value.datatype_state
    if state or value.expires_at_ms is not None:
        head = (*head[:-1], value.expires_at_ms, len(state), deleted)
    # The body is appended, not packed: msgpack's buffer never shrinks, so it would stay as large as
    # the largest body.
    packed: bytes = _pack_head(head)
    if (policy := value.policy if policy is None else policy) is not None:
        packed = _with_policy(packed, policy)
    return b"".join((_U32.pack(len(packed)), packed, state, body))


def _with_policy(head: bytes, policy: Conflicts) -> bytes:
    """Record a conflict policy in a packed header, unless its content type has over 255 bytes."""
    if (form := head[1]) > _STR_8:
        return head
    size, start = (head[2], 3) if form == _STR_8 else (form & 0x1F, 2)
    wide = _SIBLINGS_FORM if policy is Conflicts.SIBLINGS else _LATEST_FORM
    return b"%c%b%c%b" % (head[0], wide, size, head[start:])


def _policy_of(value: Encoded) -> Conflicts | None:
    """The conflict policy that `_with_policy` has recorded in a value with a valid header."""
    if value[_U32_BYTES + 1] < _STR_16:
        return None
    form = bytes(value[_U32_BYTES + 1 : _U32_BYTES + 5])
    if form == _SIBLINGS_FORM:
        return Conflicts.SIBLINGS
    return Conflicts.LATEST if form.startswith(_LATEST_FORM) else None


def write_and_expiry_times(value: Encoded) -> tuple[int, int | None]:
    """The write time and the expiry of an encoded value. Raises as `decode_value`."""
    head_end = _U32_BYTES + int.from_bytes(value[:_U32_BYTES])
    return _decode_head(bytes(value[_U32_BYTES:head_end]))[5:7]


def with_write_and_expiry_times(
    value: Encoded, modified_at_ms: int, expires_at_ms: int | None
) -> bytes:
    """Replace the write time and expiry of a valid encoded value. The body's bytes are kept."""
    head_end = _U32_BYTES + _length_at(value)[0]
    *described, _, _, state_bytes, deleted = _decode_head(bytes(value[_U32_BYTES:head_end]))
    more = (expires_at_ms, state_bytes) if state_bytes or expires_at_ms is not None else ()
    head: bytes = _pack_head((*described, modified_at_ms, *more, deleted))
    if (policy := _policy_of(value)) is not None:
        head = _with_policy(head, policy)
    return b"".join((_U32.pack(len(head)), head, value[head_end:]))


def uncompressed_bytes(value: Encoded) -> int:
    """The uncompressed size of an encoded value, to which the size limits apply. Never raises."""
    try:
        if value[_U32_BYTES + _length_at(value)[0] - 1] == _NIL:
            return len(value) + int.from_bytes(value[-SAVINGS_FIELD_BYTES:])
    except (struct.error, IndexError):
        pass
    return len(value)


def siblings_bytes(state: Siblings) -> int:
    """The total uncompressed size of a state's live values (`uncompressed_bytes`)."""
    return sum([uncompressed_bytes(value) for _, live in state.entries.values() for value in live])


def has_expiry_or_datatype(value: Encoded) -> bool:
    """Whether an encoded value expires, is a touch, or has the state of a data type."""
    return len(value) > _U32_BYTES and value[_U32_BYTES] == _LONG


def is_tombstone(value: Encoded) -> bool:
    """Whether a valid encoded value is a tombstone. Decodes nothing."""
    head_bytes: int = _length_at(value)[0]
    return value[_U32_BYTES + head_bytes - 1] == _TRUE


def split_header_and_body(data: Encoded) -> tuple[bytes, memoryview]:
    """An encoded value without its body, and a view of the body. Raises as `decode_value`."""
    view = memoryview(data)
    head_end = _U32_BYTES + int.from_bytes(view[:_U32_BYTES])
    *_, state_bytes, deleted = _decode_head(bytes(view[_U32_BYTES:head_end]))
    if deleted is None:
        return split_header_and_body(encode_value(decode_value(bytes(view))))
    body_start = head_end + state_bytes
    return bytes(view[:body_start]), view[body_start:]


def stored_content_bytes(value: Encoded) -> int:
    """The stored size of an encoded value's header and body. Raises what `decode_value` raises."""
    head_end = _U32_BYTES + int.from_bytes(value[:_U32_BYTES])
    state_bytes = _decode_head(bytes(value[_U32_BYTES:head_end]))[-2]
    return max(len(value) - _U32_BYTES - state_bytes, 0)


def decode_value(data: Encoded) -> Value:
    """The inverse of `encode_value`. What `with_stamp_and_version` has added is left out.

    Raises:
        CodecError: not an encoded value.
    """
    if not isinstance(data, bytes):
        rest, view = split_header_and_body(data)
        return replace(decode_value(rest), body=bytes(view))
    try:
        head_end = _U32_BYTES + _length_at(data)[0]
    except struct.error as error:
        raise CodecError(f"an encoded value of {len(data)} bytes") from error
    content_type, encoding, meta, links, indexes, time_ms, expires_at_ms, state_bytes, deleted = (
        _decode_head(data[_U32_BYTES:head_end])
    )
    body_start = head_end + state_bytes
    if body_start > len(data):
        raise CodecError(f"the body of an encoded value begins at {body_start} of {len(data)}")
    body, state = data[body_start:], data[head_end:body_start]
    if state_bytes == _ORDER_BYTES and _version_in(state):
        state = b""
    if deleted is None:
        body, deleted = decompress_body(body), False
    return make_value(
        body,
        content_type,
        encoding,
        meta,
        links,
        indexes,
        time_ms,
        expires_at_ms,
        state,
        deleted,
        _policy_of(data),
    )


def single_value_death_ms(encoded: bytes) -> int | None:
    """The expiry time of a single value, read without decoding it; 0 for a tombstone.

    Returns None for any other state, and if the value may record a delete that cancels concurrent
    writes. Never raises.
    """
    try:
        if usual := _match_stamped_value(encoded):
            at = usual.end()
            if usual[1] is None or encoded[at + 1 + encoded[at]] == _STATE_OF_LEVEL_4:
                return None
            return int.from_bytes(usual[1]) or 1
        if (single := single_value_header(encoded)) is None:
            return None
        kind, _, _, _, _, _, at_ms, state_bytes, deleted = single[1]
        if state_bytes:
            at = (
                _ONE_VALUE_HEADER_BYTES
                + _U32_BYTES
                + _length_at(encoded, _ONE_VALUE_HEADER_BYTES)[0]
            )
            if encoded[at] == STAMPED:
                at += 2 + encoded[at + 1]
            if encoded[at] == _STATE_OF_LEVEL_4:
                return None
    except (IndexError, CodecError):
        return None
    if deleted:
        return None if kind == TOUCH_TYPE else 0
    return None if at_ms is None else max(at_ms, 1)


def single_value_header(encoded: bytes) -> tuple[int, _Head] | None:
    """The counter and value header of a state with one actor and one value; otherwise None.

    Raises:
        CodecError: the header is malformed.
    """
    start = _ONE_VALUE_HEADER_BYTES + _U32_BYTES
    if len(encoded) <= start:
        return None
    clock_bytes, _, counter, live, size = _ONE_VALUE_HEADER.unpack_from(encoded)
    end = start + _length_at(encoded, _ONE_VALUE_HEADER_BYTES)[0]
    is_single = (
        clock_bytes == _ENTRY_BYTES and live == 1 and size == len(encoded) - _ONE_VALUE_HEADER_BYTES
    )
    if not (is_single and 0 < counter <= _COUNTER_MAX and end <= len(encoded)):
        return None
    return counter, _decode_head(encoded[start:end])


def _decode_head(data: bytes) -> _Head:
    try:
        if data[0] == _LONG:
            return _decode_plain_long(data)
        content_type, encoding, _, _, _, time_ms, deleted = _decode_plain_short(data)
    except (msgspec.DecodeError, UnicodeDecodeError, IndexError):
        return _decode_any_head(data)
    return content_type, encoding, (), (), (), time_ms, None, 0, deleted


def _decode_any_head(data: bytes) -> _Head:
    if (
        len(data) > _METADATA_ITEMS_MAX
        and count_msgpack_items(data, _METADATA_ITEMS_MAX) > _METADATA_ITEMS_MAX
    ):
        raise CodecError(f"the head of an encoded value has more than {_METADATA_ITEMS_MAX} items")
    try:
        # A header has no maps or extensions; the limits of 0 refuse them before they are built.
        fields = msgpack.unpackb(
            data,
            use_list=False,
            unicode_errors=_TEXT_ERRORS,
            max_array_len=VALUE_ENTRIES_MAX,
            max_map_len=0,
            max_ext_len=0,
        )
    except ValueError as error:
        raise CodecError(f"the head of an encoded value is not msgpack: {error}") from error
    if type(fields) is tuple and len(fields) == _SHORT_FIELDS:
        fields = (*fields[:-1], None, 0, fields[-1])
    if type(fields) is not tuple or tuple(map(type, fields)) not in _HEAD_TYPES:
        raise CodecError(f"not the fields of a value: {fields!r:.80}")
    head: _Head = fields
    _, _, meta, links, indexes, time_ms, expires_at_ms, state_bytes, _ = head
    for number in (time_ms, expires_at_ms or 0, state_bytes):
        if not 0 <= number <= _TIME_MS_MAX:
            raise CodecError(f"a time or length of a value is out of its limits: {number}")
    if (
        (meta and not all(map(_is_pair, meta)))
        or (links and not all(map(_is_link, links)))
        or (indexes and not all(map(_is_pair, indexes)))
    ):
        raise CodecError("an entry of metadata, links or indexes has the wrong form")
    return head


def _is_pair(entry: object) -> bool:
    return type(entry) is tuple and len(entry) == 2 and type(entry[0]) is type(entry[1]) is str


def _is_link(entry: object) -> bool:
    return type(entry) is tuple and len(entry) == 3 and all(type(name) is bytes for name in entry)

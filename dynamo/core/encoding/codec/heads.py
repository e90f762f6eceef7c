"""The head of an encoded value: its metadata, as a msgpack array."""

import struct
from collections.abc import Callable
from typing import Annotated, Final

import msgpack
import msgspec

from dynamo.core.encoding.codec.lengths import U32_BYTES, length_at
from dynamo.core.encoding.packed_items import count_msgpack_items
from dynamo.core.ids import ACTOR_BYTES, Dot
from dynamo.core.values import VALUE_ENTRIES_MAX, Link
from dynamo.core.versioning.siblings import Encoded
from dynamo.errors import CodecError

_TIME_MS_MAX = 2**53  # 285,000 years
_METADATA_ITEMS_MAX = 16 * VALUE_ENTRIES_MAX  # a link is 4 items, a pair 3

# Texts hold header bytes decoded with surrogateescape.
TEXT_ERRORS: Final = "surrogateescape"
_Pairs = tuple[tuple[str, str], ...]
_ShortHead = tuple[str, str, _Pairs, tuple[Link, ...], _Pairs, int, bool | None]
Head = tuple[str, str, _Pairs, tuple[Link, ...], _Pairs, int, int | None, int, bool | None]
_HEAD_TYPES = [
    (str, str, tuple, tuple, tuple, int, expiry, int, deleted)
    for expiry in (int, type(None))
    for deleted in (bool, type(None))
]
_SHORT_FIELDS = 7
LONG_HEAD = 0x99  # msgpack's tag for a head of 9 fields, which has an expiry and a state length
# A head with an alias (`core/retries/cancellations.py`) has one more field, before the last one.
ALIASED_HEADS: Final = (0x98, 0x9A, 0x9C, 0x9E)
# A provenance (`provenance.py`) adds four fields of fixed width, before the alias.
PROVENANCE_HEADS: Final = (0x9B, 0x9C, 0x9D, 0x9E)
PROVENANCE_FIELDS: Final = 4
PROVENANCE: Final = struct.Struct(f">B2s{ACTOR_BYTES}sQ2s{ACTOR_BYTES}sQBQ")
DOT_START: Final = b"\xc4\x10"  # msgpack's tag for 16 bytes
LONG_HEADS: Final = (LONG_HEAD, 0x9A, 0x9D, 0x9E)
_ALIAS: Final = struct.Struct(f">2s{ACTOR_BYTES}sB")
_ALIAS_START: Final = b"\xc4\x09"  # msgpack's tag for 9 bytes
ALIAS_FIELD_BYTES: Final = _ALIAS.size
_ALIAS_OFFSET: Final = -_ALIAS.size - 1
_PROVENANCE_OFFSET: Final = -PROVENANCE.size - 1
_EXTENDED_HEADS: Final = frozenset(ALIASED_HEADS + PROVENANCE_HEADS)
# One Packer for all values: creating one costs more than packing a head.
pack_head = msgpack.Packer(unicode_errors=TEXT_ERRORS).pack
# Most value heads are valid UTF-8 and have no metadata, links or indexes. msgspec decodes and
# validates such a head in one call.
_Number = Annotated[int, msgspec.Meta(ge=0, le=_TIME_MS_MAX)]
_decode_plain_short: Callable[[bytes], _ShortHead] = msgspec.msgpack.Decoder(
    tuple[str, str, tuple[()], tuple[()], tuple[()], _Number, bool | None]
).decode
_decode_plain_long: Callable[[bytes], Head] = msgspec.msgpack.Decoder(
    tuple[str, str, tuple[()], tuple[()], tuple[()], _Number, _Number | None, _Number, bool | None]
).decode
MSGPACK_TRUE, MSGPACK_NIL = 0xC3, 0xC0  # in msgpack
STR_8 = 0xD9
STR_16 = 0xDA


def decode_head(data: bytes) -> Head:
    """Decode a head, with a fast path for one that has no metadata, links or indexes."""
    try:
        if data[0] == LONG_HEAD:
            return _decode_plain_long(data)
        if data[0] in _EXTENDED_HEADS:
            data = _plain_head(data)
            if data[0] == LONG_HEAD:
                return _decode_plain_long(data)
        content_type, encoding, _, _, _, time_ms, deleted = _decode_plain_short(data)
    except (msgspec.DecodeError, UnicodeDecodeError, IndexError):
        return decode_any_head(data)
    return content_type, encoding, (), (), (), time_ms, None, 0, deleted


def decode_any_head(data: bytes) -> Head:
    """Decode and validate a head of any form. Its alias and provenance are left out."""
    if data:
        data = _plain_head(data)
    if (
        len(data) > _METADATA_ITEMS_MAX
        and count_msgpack_items(data, _METADATA_ITEMS_MAX) > _METADATA_ITEMS_MAX
    ):
        raise CodecError(f"value header contains more than {_METADATA_ITEMS_MAX} items")
    try:
        # A header has no maps or extensions; the limits of 0 refuse them before they are built.
        fields = msgpack.unpackb(
            data,
            use_list=False,
            unicode_errors=TEXT_ERRORS,
            max_array_len=VALUE_ENTRIES_MAX,
            max_map_len=0,
            max_ext_len=0,
        )
    except ValueError as error:
        raise CodecError(f"value header is not valid MessagePack: {error}") from error
    if type(fields) is tuple and len(fields) == _SHORT_FIELDS:
        fields = (*fields[:-1], None, 0, fields[-1])
    if type(fields) is not tuple or tuple(map(type, fields)) not in _HEAD_TYPES:
        raise CodecError(f"invalid fields in value header: {fields!r:.80}")
    head: Head = fields
    _, _, meta, links, indexes, time_ms, expires_at_ms, state_bytes, _ = head
    for number in (time_ms, expires_at_ms or 0, state_bytes):
        if not 0 <= number <= _TIME_MS_MAX:
            raise CodecError(f"timestamp or length in value header is out of range: {number}")
    if (
        (meta and not all(map(_is_pair, meta)))
        or (links and not all(map(_is_link, links)))
        or (indexes and not all(map(_is_pair, indexes)))
    ):
        raise CodecError("malformed metadata, link or index entry")
    return head


def head_with_alias(head: bytes, alias: Dot) -> bytes:
    """Add an alias to a packed head that has none."""
    return b"%c%b%b%c" % (head[0] + 1, head[1:-1], _ALIAS.pack(_ALIAS_START, *alias), head[-1])


def head_without_alias(head: bytes) -> bytes:
    """The inverse of `head_with_alias`. Raises `CodecError` if the alias is malformed."""
    if not (head[1:].startswith(_ALIAS_START, _ALIAS_OFFSET) and head[-2]):
        raise CodecError("invalid fields in value header: malformed alias")
    return b"%c%b%c" % (head[0] - 1, head[1:_ALIAS_OFFSET], head[-1])


def head_without_provenance(head: bytes) -> bytes:
    """Remove the provenance from a head that has no alias. Raises `CodecError` if it has none."""
    if len(head) < PROVENANCE.size + 2 or not head.startswith(DOT_START, _PROVENANCE_OFFSET + 1):
        raise CodecError("invalid fields in value header: malformed provenance")
    return b"%c%b%c" % (head[0] - PROVENANCE_FIELDS, head[1:_PROVENANCE_OFFSET], head[-1])


def _plain_head(head: bytes) -> bytes:
    if head[0] in ALIASED_HEADS:
        head = head_without_alias(head)
    return head_without_provenance(head) if head[0] in PROVENANCE_HEADS else head


def alias_of(value: Encoded) -> Dot | None:
    """The alias of an encoded value, if it was written with one. Never raises."""
    try:
        if value[U32_BYTES] not in ALIASED_HEADS:
            return None
        return Dot(*_ALIAS.unpack_from(value, U32_BYTES + length_at(value)[0] + _ALIAS_OFFSET)[1:])
    except (struct.error, IndexError):
        return None


def _is_pair(entry: object) -> bool:
    return type(entry) is tuple and len(entry) == 2 and type(entry[0]) is type(entry[1]) is str


def _is_link(entry: object) -> bool:
    return type(entry) is tuple and len(entry) == 3 and all(type(name) is bytes for name in entry)

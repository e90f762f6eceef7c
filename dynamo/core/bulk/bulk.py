"""The JSON of bulk requests and their answers, as nodes and clients write and read it.

Keys and values are bytes. Each is written as text if it is UTF-8, and otherwise in base64, in a
field whose name ends in `_base64`. A JSON value can instead be embedded in the field `json`.
"""

import codecs
import json
import math
import re
import zlib
from contextlib import suppress
from hashlib import blake2b
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from dynamo.core.bulk.embedded_json import JSON_TYPE, embed_json, is_json_type
from dynamo.core.values import VALUE_ENTRIES_MAX, Link, Value
from dynamo.errors import BadRequest

SIBLING_MARK: Final = "s"
"""Ends the `ttl_tag` of an entry that is one of several."""

KEYS_MAX: Final = 1000
"""The most keys in one request."""

BYTES_MAX: Final = 4 * 2**20
"""The size limit of a request's body, and of an answer's values. Neither is streamed."""

METADATA_CHARS_MAX: Final = 32 * 1024
METADATA_ENTRIES_MAX: Final = 900
"""The most metadata entries of a value.

Within this limit and `METADATA_CHARS_MAX`, a single GET can send the metadata as headers.
"""

TEXT_TYPE: Final = "text/plain; charset=utf-8"
BINARY_TYPE: Final = "application/octet-stream"
_USUAL_TYPES: Final = frozenset({TEXT_TYPE, BINARY_TYPE, JSON_TYPE})

_NOT_IN_HEADERS: Final = r"\x00-\x08\x0a-\x1f\x7f\ud800-\udc7f\udd00-\udfff"
_HEADER_TEXT: Final = re.compile(f"[^{_NOT_IN_HEADERS}]*")
_MEDIA_TYPE: Final = re.compile(r"[^/;]+/[^/;]+(;.*)?")
_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,1000}")

_CHARSET: Final = re.compile(r';[ \t]*charset[ \t]*=[ \t]*"?([^";\s]+)', re.IGNORECASE)
_WIDE_CHARSETS: Final = ("utf16", "utf32", "ucs")
_BYTE_ORDER_MARKS: Final = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_HIGH_SURROGATE: Final = re.compile(rb"\\u[dD][89abAB]")
_SURROGATE_ERROR: Final = re.compile("surrogate|end of hex escape")
_UNPAIRED_SURROGATE: Final = re.compile(r"[\ud800-\udc7f\udd00-\udfff]")

CHARSET_MISMATCH: Final = (
    "value is stored as UTF-8, but content_type declares another charset: declare charset=utf-8, or"
    " send the encoded bytes in value_base64"
)

_T = TypeVar("_T")

_Fields = tuple[
    str | None,
    bytes | None,
    str,
    str,
    dict[str, str] | None,
    list[tuple[str, str]] | None,
    list[tuple[str, str, str]] | None,
]
"""The fields from `value` to `links` of `ValueItem` and `BulkSibling`, in their order."""


class KeyItem(Struct, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A key to read."""

    key: str | None = None
    key_base64: bytes | None = None

    def name(self) -> bytes:
        """The key. Raises `BadRequest` unless exactly one of its two fields is given."""
        return _text_or_base64("key", self.key, self.key_base64)


class DeleteItem(KeyItem):
    """A key to delete, with the causal context from the client's last read."""

    context: bytes | None = None


class ValueItem(KeyItem):
    """A key with a value and its metadata, in the same fields as `BulkSibling`."""

    value: str | None = None
    value_base64: bytes | None = None
    content_type: str | None = None
    content_encoding: str = ""
    meta: dict[str, str] | None = None
    indexes: list[tuple[str, str]] | None = None
    links: list[tuple[str, str, str]] | None = None
    ttl_s: float | None = None


class PutItem(ValueItem):
    """A value to store, with the causal context from the client's last read.

    It has the read-only fields of `BulkSibling` too, so that a client can send back what it read.
    `modified_at_ms` marks such an entry. Some JSON libraries write it in floating-point notation.
    """

    context: bytes | None = None
    modified_at_ms: float | None = None
    deleted: bool | None = None
    json: Raw | UnsetType = UNSET
    keep: list[str] | None = None
    ttl_tag: str | None = None


class BulkRequestBody(Struct, Generic[_T], forbid_unknown_fields=True):
    """The body of a request."""

    keys: list[_T]


class BulkSibling(Struct, omit_defaults=True, gc=False):
    """One value of a key, or a tombstone that is concurrent with values."""

    json: Raw | UnsetType = UNSET
    value: str | None = None
    value_base64: bytes | None = None
    content_type: str | None = None
    content_encoding: str = ""
    meta: dict[str, str] | None = None
    indexes: list[tuple[str, str]] | None = None
    links: list[tuple[str, str, str]] | None = None
    ttl_s: float | None = None
    modified_at_ms: int = 0
    deleted: bool = False
    ttl_tag: str | None = None


class BulkResult(Struct, omit_defaults=True, gc=False):
    """The result for one key, with the status and fields that a single request would return.

    Attributes:
        primaries: 0 if no primary took part, but only stand-ins; otherwise left out.
        ttl_s: the TTL of the value that a write stored.
        definite: whether a failed request surely had no effect.
    """

    key: str | None = None
    key_base64: bytes | None = None
    status: int = 0
    values: list[BulkSibling] | None = None
    context: bytes | None = None
    etag: str | None = None
    primaries: int | None = None
    ttl_s: float | None = None
    code: str | None = None
    error: str | None = None
    explanation: str | None = None
    definite: bool | None = None
    acks: int | None = None
    retry_after_s: float | None = None
    warning: str | None = None
    conflict_policy: str | None = None


class BulkResponseBody(Struct):
    """The body of an answer: how many keys have an `error`, and a result for each, in order."""

    failed: int
    results: list[BulkResult]


def encode_text_or_binary(data: bytes) -> tuple[str | None, bytes | None]:
    """Return a key or value as (text, None) if it is UTF-8, and otherwise as (None, bytes).

    Data with a NUL byte counts as binary, since JSON text takes six bytes for each NUL.
    """
    try:
        return (None, data) if b"\0" in data else (data.decode(), None)
    except UnicodeDecodeError:
        return None, data


def bulk_sibling_of(value: Value, now_ms: int, *, as_json: bool = False) -> BulkSibling:
    """Convert a value to its JSON form, in which `ttl_s` is 0 only if the value never expires.

    With `as_json`, a JSON value is in the field `json`, unless it cannot be embedded.
    """
    if value.deleted:
        return BulkSibling(modified_at_ms=value.modified_at_ms, deleted=True)
    left_ms = value.left_ms(now_ms)
    ttl_s = 0 if left_ms is None else max(left_ms, 1) / 1000
    if as_json and is_json_type(value.content_type):
        with suppress(ValueError):
            embedded = _embed(value)
            return BulkSibling(
                embedded, *_fields_of(value, None, None), ttl_s, value.modified_at_ms
            )
    return BulkSibling(UNSET, *json_fields_of(value), ttl_s, value.modified_at_ms)


def ttl_tag_of(ttl_s: float, context: bytes) -> str:
    """A checksum that shows whether a write has the `ttl_s` and context of the same read.

    The stored value cannot show that: `ttl_s` is relative to the read, whose time is unknown.
    """
    return f"{zlib.crc32(b'%.3f' % ttl_s, zlib.crc32(context)):08x}"


def _embed(value: Value) -> Raw:
    """The `json` field of a value. Raises `ValueError` with the reason if it cannot have one."""
    content_type = value.content_type
    if not is_json_type(content_type):
        raise ValueError(
            f"content_type must be {JSON_TYPE} or end in +json, got {content_type!a:.80}"
        )
    if value.content_encoding.lower() not in ("", "identity"):
        raise ValueError("it cannot have a content_encoding")
    if _is_misdeclared(value.body, content_type):
        raise ValueError("it is UTF-8, but content_type declares another charset")
    return embed_json(value.body)


def json_fields_of(value: Value) -> _Fields:
    """A live value's body and metadata, in the field order of `BulkSibling` and `ValueItem`."""
    text, binary = encode_text_or_binary(value.body)
    if _is_misdeclared(text, value.content_type):  # the bytes are valid UTF-8 only by chance
        text, binary = None, value.body
    return _fields_of(value, text, binary)


def _fields_of(value: Value, text: str | None, binary: bytes | None) -> _Fields:
    return (
        text,
        binary,
        value.content_type,
        value.content_encoding,
        dict(value.meta) if value.meta else None,
        list(value.indexes) if value.indexes else None,
        list(map(_link_texts, value.links)) if value.links else None,
    )


def value_from_bulk_item(given: BulkSibling | ValueItem, modified_at_ms: int = 0) -> Value:
    """The inverse of `bulk_sibling_of`, for all but tombstones.

    Raises:
        BadRequest: the body is missing or given twice, or a read could not return it as `json`.
    """
    embedded = given.json if isinstance(given, (PutItem, BulkSibling)) else UNSET
    if embedded is UNSET:
        if isinstance(given, PutItem) and given.value is None and given.value_base64 is None:
            raise BadRequest("specify either value or value_base64, or json")
        body = _text_or_base64("value", given.value, given.value_base64)
        default_type = BINARY_TYPE if given.value is None else TEXT_TYPE
    elif given.value is None and given.value_base64 is None:
        body = bytes(embedded)
        default_type = JSON_TYPE
    else:
        raise BadRequest("json replaces value and value_base64: specify only one of the three")
    value = Value(
        body=body,
        content_type=default_type if given.content_type is None else given.content_type,
        content_encoding=given.content_encoding,
        meta=tuple((name.lower(), text) for name, text in given.meta.items()) if given.meta else (),
        indexes=tuple((name.lower(), t) for name, t in given.indexes) if given.indexes else (),
        links=tuple(map(_link_names, given.links)) if given.links else (),
        modified_at_ms=modified_at_ms,
    )
    if embedded is not UNSET:
        try:
            _embed(value)
        except ValueError as error:
            raise BadRequest(
                f"invalid json field: {error}; correct this, or use value or value_base64 instead"
            ) from None
    return value


def has_charset_mismatch(item: ValueItem) -> bool:
    """Whether a reader that honours the declared charset would get another text than `value`."""
    return _is_misdeclared(item.value, item.content_type)


def _is_misdeclared(text: str | bytes | None, content_type: str | None) -> bool:
    if not text or content_type is None or content_type in _USUAL_TYPES:
        return False
    declared = _CHARSET.search(content_type)
    if declared is None:
        return False
    charset = declared[1].lower().replace("-", "").replace("_", "")
    if text.isascii():
        return charset.startswith(_WIDE_CHARSETS)
    return charset != "utf8"


def check_metadata(
    value: Value, chars_max: int = METADATA_CHARS_MAX, entries_max: int = METADATA_ENTRIES_MAX
) -> None:
    """Check that the value's metadata would be valid as the headers of a single PUT.

    Raises:
        BadRequest: the metadata is invalid or too large.
    """
    if value.content_type in _USUAL_TYPES and not (
        value.content_encoding or value.meta or value.indexes or value.links
    ):
        return
    if not _MEDIA_TYPE.fullmatch(value.content_type):
        raise BadRequest(
            f"content_type must be a media type such as text/plain, got {value.content_type!r:.80}"
        )
    texts = value.content_type + value.content_encoding
    if value.meta or value.indexes or value.links:
        texts += _entries_text(value, entries_max)
    if len(texts) > chars_max:
        raise BadRequest(f"metadata must be at most {chars_max} characters long, got {len(texts)}")
    if not _HEADER_TEXT.fullmatch(texts):
        _reject_unpaired_surrogate(texts)
        raise BadRequest(
            "metadata and content_type cannot contain line breaks or control characters"
        )


def _entries_text(value: Value, entries_max: int) -> str:
    """Validate `meta`, `indexes` and `links`, and return their texts concatenated."""
    if len(value.indexes) > VALUE_ENTRIES_MAX:
        raise BadRequest(f"indexes must contain at most {VALUE_ENTRIES_MAX} entries")
    fields: dict[str, list[str]] = {}  # each field's terms share one header
    for name, term in value.indexes:
        fields.setdefault(name, []).append(term)
    entries = (*value.meta, *[(name, "".join(terms)) for name, terms in fields.items()])
    if len(entries) + len(value.links) > entries_max:
        raise BadRequest(f"meta, links and index fields must total at most {entries_max} entries")
    for name, _ in entries:
        if not _TOKEN.fullmatch(name):
            raise BadRequest(
                f"invalid metadata name {name!r:.80}: use only letters, digits, - and _"
            )
    if len(dict(value.meta)) < len(value.meta):
        raise BadRequest("names in meta must be unique, ignoring case")
    for name, term in value.indexes:
        if not (name.endswith("_bin") or (name.endswith("_int") and _INTEGER.fullmatch(term))):
            raise BadRequest(
                f"index name {name!r:.80} must end in _bin, or in _int for an integer term"
            )
    if not all(map(all, value.links)):
        raise BadRequest("a link requires a bucket, a key and a tag")
    # In a header, percent-encoding may turn each byte of a link into three characters.
    return "".join(map("".join, entries)) + "%XX" * sum(map(len, map(b"".join, value.links)))


def _text_or_base64(field: str, text: str | None, binary: bytes | None) -> bytes:
    if binary is None and text is not None:
        return text_to_bytes(text)
    if text is None and binary is not None:
        return binary
    raise BadRequest(f"specify either {field} or {field}_base64")


def text_to_bytes(text: str) -> bytes:
    """The bytes of a name or value in JSON. Raises `BadRequest` for an unpaired surrogate."""
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        _reject_unpaired_surrogate(text)
        raise


def _reject_unpaired_surrogate(text: str) -> None:
    if half := _UNPAIRED_SURROGATE.search(text):
        raise BadRequest(
            f"invalid Unicode text: {half[0]!a} is half of a surrogate pair; check whether the text"
            " was cut in the middle of a character"
        ) from None


def _link_texts(link: Link) -> tuple[str, str, str]:
    bucket, key, tag = (name.decode("utf-8", "surrogateescape") for name in link)
    return bucket, key, tag


def _link_names(link: tuple[str, str, str]) -> Link:
    bucket, key, tag = map(text_to_bytes, link)
    return bucket, key, tag


# Metadata may hold bytes that are not UTF-8. They are written as `\udcXX`, as in lists of keys.
# msgspec refuses those escapes, so both functions fall back to the slower `json` module.


def to_json(document: object) -> bytes:
    """Encode the body of a bulk request or answer as JSON."""
    try:
        return msgspec.json.encode(document)
    except UnicodeEncodeError:
        return _to_json_with_surrogates(document)


def _to_json_with_surrogates(document: object) -> bytes:
    """The `json` module cannot copy `json` fields, so NaN holds their places."""
    embedded: list[Raw] = []

    def hold_place(field: Raw) -> float:
        embedded.append(field)
        return math.nan

    builtins = msgspec.to_builtins(document, enc_hook=hold_place)
    first, *rest = json.dumps(builtins, separators=(",", ":")).encode().split(b'"json":NaN')
    return first + b"".join(b'"json":%b%b' % pair for pair in zip(embedded, rest, strict=True))


def from_json(data: bytes | str, decoder: msgspec.json.Decoder[_T]) -> _T:
    """The inverse of `to_json`.

    Raises:
        ValueError: it is not JSON, or not of the decoder's type.
    """
    try:
        try:
            return decoder.decode(data)
        except msgspec.ValidationError:
            raise
        except msgspec.DecodeError as error:
            encoded = data.encode() if isinstance(data, str) else data
            if encoded.startswith(_BYTE_ORDER_MARKS):
                raise ValueError(
                    "the JSON starts with a byte order mark; encode it as UTF-8 without one"
                ) from None
            # Near the end of the input, msgspec reports an unpaired surrogate as a truncation.
            if not (_SURROGATE_ERROR.search(str(error)) or _HIGH_SURROGATE.search(encoded[-12:])):
                raise
            loaded = json.loads(data)
            if b'"json"' in encoded:
                _restore_json_fields(loaded, encoded, decoder)
            document: _T = msgspec.convert(loaded, decoder.type)
            return document
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None


def _restore_json_fields(
    loaded: dict[str, Any], data: bytes, decoder: msgspec.json.Decoder[_T]
) -> None:
    """Replace the `json` fields of a write, which the `json` module has decoded, by their bytes.

    msgspec finds those bytes once the surrogate escapes are masked. The mask is a hash of the data,
    so the data cannot contain it.
    """
    mask = b"\\/" + blake2b(data, digest_size=8).hexdigest().encode()
    masked = decoder.decode(data.replace(b"\\ud", mask + b"d").replace(b"\\uD", mask + b"D"))
    is_bulk = isinstance(masked, BulkRequestBody)
    items = masked.keys if isinstance(masked, BulkRequestBody) else [masked]
    for fields, item in zip(loaded["keys"] if is_bulk else [loaded], items, strict=True):
        if isinstance(item, PutItem) and item.json is not UNSET:
            fields["json"] = Raw(bytes(item.json).replace(mask, b"\\u"))

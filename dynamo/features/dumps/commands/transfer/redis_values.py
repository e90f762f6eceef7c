r"""Converts Redis values to and from the values of exported records.

A record holds a value as the HTTP API shows it: a string unchanged, and a collection as JSON, with
a content type that names its kind. But HTTP shows a byte that is not UTF-8 as text such as `\xff`,
which a member may also contain literally. To tell the two apart, an export writes that byte as
`\udcff`, and a literal backslash before `xff` as `\u005c`.
"""

import json
import math
import re
from typing import Final, cast

from dynamo.core.bulk.bulk import BINARY_TYPE
from dynamo.core.bulk.transfers import ListElements, RedisValue, is_sorted_set
from dynamo.core.datatypes.as_objects import as_json_value, score_as_json, to_json
from dynamo.core.datatypes.content import POSITION_BYTES, Shown
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.values import Value
from dynamo.errors import BadRequest

HASH_TYPE: Final = "application/riak_hash"
SET_TYPE: Final = "application/riak_set"
SORTED_SET_TYPE: Final = "application/riak_zset"
LIST_TYPE: Final = "application/riak_list"
COLLECTIONS: Final = {
    HASH_TYPE: "a hash must be a JSON object of strings or numbers",
    SET_TYPE: "a set must be a JSON array of strings or numbers",
    SORTED_SET_TYPE: 'a sorted set must be a JSON object of numbers, "inf" or "-inf"',
    LIST_TYPE: "a list must be a JSON array of strings or numbers",
}
"""The content types of collections, each with a description of its JSON for error messages."""

_BYTE_OR_TEXT: Final = re.compile(rb"\\\\(?=x[89a-f][0-9a-f])")
_KEY_BYTES: Final = 128
_MEMBER_BYTES: Final = 40
"""Upper bounds on a node's storage overhead per key and per member."""


def is_redis_value(value: Value) -> bool:
    """Whether a value read over HTTP can be a Redis key's: by its content type, and no metadata."""
    return value.content_type in (BINARY_TYPE, *COLLECTIONS) and not _has_metadata(value)


def has_ambiguous_escape(value: Value) -> bool:
    """Whether a collection's JSON has an escape that could mean a raw byte or literal text."""
    return value.content_type in COLLECTIONS and bool(_BYTE_OR_TEXT.search(value.body))


def as_record_value(held: RedisValue) -> Value:
    """Convert a Redis value to the value of an exported record."""
    if isinstance(held, bytes):
        return Value(body=held, content_type=BINARY_TYPE)
    if isinstance(held, list):
        body = to_json(list(map(_text, held)))
    else:
        shown = (
            _text(element) if isinstance(element, bytes) else score_as_json(element)
            for element in held.values()
        )
        body = to_json(dict(zip(map(_text, held), shown, strict=True)))
    return Value(body=_BYTE_OR_TEXT.sub(rb"\\u005c", body), content_type=_type_of(held))


def as_http_body(held: RedisValue) -> tuple[str, bytes]:
    """The content type and body with which HTTP returns this Redis value."""
    body = held if isinstance(held, bytes) else to_json(as_json_value(cast("Shown", held)))
    return _type_of(held), body


def as_redis_value(value: Value) -> RedisValue:
    """The inverse of `as_record_value`. A value of any other content type is a string.

    Raises:
        BadRequest: the value cannot be stored as a Redis key.
    """
    if _has_metadata(value):
        raise BadRequest("a Redis key cannot have metadata; remove it, or pass --objects")
    if value.content_type not in COLLECTIONS:
        return value.body
    if has_ambiguous_escape(value):
        raise BadRequest(
            "a member contains an ambiguous escape such as \\xff, which old exports use for"
            " both the byte and the literal text. Export again, or write the byte as \\udcff and"
            " the text as \\u005cxff"
        )
    try:
        match value.content_type, _decoded(value.body):
            case kind, dict(said) if said and kind == HASH_TYPE:
                return dict(sorted((_bytes(name), _bytes(text)) for name, text in said.items()))
            case kind, dict(said) if said and kind == SORTED_SET_TYPE:
                ranking = sorted((_score(text), _bytes(name)) for name, text in said.items())
                return {name: score for score, name in ranking}
            case kind, list(members) if members and kind == SET_TYPE:
                return sorted(set(map(_bytes, members)))
            case kind, list(members) if members and kind == LIST_TYPE:
                return ListElements(map(_bytes, members))
    except (ValueError, RecursionError):
        pass
    raise BadRequest(f"{COLLECTIONS[value.content_type]}, with 1 to {MEMBERS_MAX} members")


def stored_bytes_max(held: RedisValue) -> int:
    """An upper bound on the size that a node counts against `object_bytes_max`."""
    if isinstance(held, bytes):
        return _KEY_BYTES + len(held)
    texts = [*held, *held.values()] if isinstance(held, dict) else held
    return (
        _KEY_BYTES
        + (_MEMBER_BYTES + POSITION_BYTES * isinstance(held, ListElements)) * len(held)
        + sum(len(text) for text in texts if isinstance(text, bytes))
    )


def _type_of(held: RedisValue) -> str:
    if isinstance(held, dict):
        return SORTED_SET_TYPE if is_sorted_set(held) else HASH_TYPE
    if isinstance(held, ListElements):
        return LIST_TYPE
    return SET_TYPE if isinstance(held, list) else BINARY_TYPE


def _score(text: object) -> float:
    if math.isnan(score := float(_bytes(text))):
        raise ValueError
    return score


def _decoded(body: bytes) -> object:
    """Parse JSON, keeping numbers as text. Too many members raise `ValueError` before parsing."""
    parts = body.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"', 4 * MEMBERS_MAX + 1)
    if sum(part.count(b",") for part in parts[::2]) >= MEMBERS_MAX:
        raise ValueError
    return json.loads(body.decode(), parse_int=str, parse_float=str)


def _has_metadata(value: Value) -> bool:
    return bool(value.content_encoding or value.meta or value.indexes or value.links)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _bytes(text: object) -> bytes:
    if not isinstance(text, str):
        raise ValueError
    return text.encode("utf-8", "surrogateescape")

r"""Keys of Redis clients as the values of records.

A record has them as HTTP shows them: a string as it is, a hash or a set as JSON, with a content
type that says which. But HTTP shows a byte that is no UTF-8 as the text `\xff`, which a member may
also contain. So an export writes that byte as `\udcff`, and a backslash before `xff` as `\u005c`.
"""

import json
import re
from typing import Final

from dynamo.core.bulk import BINARY_TYPE
from dynamo.core.datatypes.as_objects import to_json
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.transfers import RedisValue
from dynamo.core.values import Value
from dynamo.errors import BadRequest

HASH_TYPE: Final = "application/riak_hash"
SET_TYPE: Final = "application/riak_set"

_BYTE_OR_TEXT: Final = re.compile(rb"\\\\(?=x[89a-f][0-9a-f])")
_KEY_BYTES: Final = 128
_MEMBER_BYTES: Final = 40
"""The most that a node stores for a key, and for each member, besides the texts."""


def is_of_redis(value: Value) -> bool:
    """Whether HTTP shows a key of Redis clients so."""
    return value.content_type in (BINARY_TYPE, HASH_TYPE, SET_TYPE) and not _has_metadata(value)


def may_be_inexact(value: Value) -> bool:
    """Whether this is a hash or set whose bytes cannot be told from its JSON."""
    return value.content_type in (HASH_TYPE, SET_TYPE) and bool(_BYTE_OR_TEXT.search(value.body))


def as_value(held: RedisValue) -> Value:
    """The value of a record for what a key holds."""
    if isinstance(held, bytes):
        return Value(body=held, content_type=BINARY_TYPE)
    if isinstance(held, list):
        body, content_type = to_json([*map(_text, held)]), SET_TYPE
    else:
        body, content_type = to_json({_text(n): _text(v) for n, v in held.items()}), HASH_TYPE
    return Value(body=_BYTE_OR_TEXT.sub(rb"\\u005c", body), content_type=content_type)


def as_redis_value(value: Value) -> RedisValue:
    """The inverse of `as_value`. A value of any other content type is a string.

    Raises:
        BadRequest: no key of Redis clients can hold it.
    """
    if _has_metadata(value):
        raise BadRequest("a Redis key has no metadata: remove it, or give --objects")
    if value.content_type not in (HASH_TYPE, SET_TYPE):
        return value.body
    if may_be_inexact(value):
        raise BadRequest(
            r"a member has a text such as \xff, which an export of release 0.2.0 also wrote for"
            r" that byte. Export again, or write the byte as \udcff and the text as \u005cxff"
        )
    is_hash = value.content_type == HASH_TYPE
    try:
        said = _decoded(value.body)
        if said and is_hash and isinstance(said, dict):
            return dict(sorted((_bytes(name), _bytes(text)) for name, text in said.items()))
        if said and not is_hash and isinstance(said, list):
            return sorted({*map(_bytes, said)})
    except (ValueError, RecursionError):
        pass
    form = "a hash is a JSON object" if is_hash else "a set is a JSON array"
    raise BadRequest(f"{form} of 1 to {MEMBERS_MAX} strings or numbers")


def stored_bytes(held: RedisValue) -> int:
    """The most that a node counts against `object_bytes_max`."""
    if isinstance(held, bytes):
        return _KEY_BYTES + len(held)
    texts = [*held, *held.values()] if isinstance(held, dict) else held
    return _KEY_BYTES + _MEMBER_BYTES * len(held) + sum(map(len, texts))


def _decoded(body: bytes) -> object:
    """JSON with numbers as they are written. Its members are counted first."""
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

"""A data type as one sibling of a key: an ordinary `Value`, so replication need not know of it.

    datatype_state   msgpack: the dots that its writer had seen, as a map from actor to counter
    body             msgpack: the `Content`; empty in a tombstone

A value without `datatype_state` is a plain object, whatever its bucket and its content type.
"""

from collections.abc import Callable
from typing import NamedTuple, TypeVar

import msgspec

from dynamo.core.datatypes.content import Content
from dynamo.core.ids import Actor
from dynamo.core.siblings import Context
from dynamo.core.values import Value
from dynamo.errors import CodecError

_T = TypeVar("_T")

pack = msgspec.msgpack.Encoder().encode


def unpacker(shape: type[_T], what: str) -> Callable[[bytes], _T]:
    """The inverse of `pack` for values of one shape. It raises only `CodecError`."""
    decode = msgspec.msgpack.Decoder(shape).decode

    def unpack(data: bytes) -> _T:
        try:
            return decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise CodecError(f"not {what}: {error}") from error

    return unpack


unpack_content = unpacker(Content, "the content of a data type")
_unpack_seen = unpacker(dict[Actor, int], "the clock of a data type")


class Version(NamedTuple):
    """One sibling.

    Attributes:
        seen: the key's clock when it was written. It has removed each entry that this covers and
            that it lacks.
        content: None in a tombstone.
    """

    seen: Context
    content: Content | None


def to_value(version: Version, now_ms: int) -> Value:
    """The value to store."""
    seen, content = version
    return Value(
        body=b"" if content is None else pack(content),
        content_type="",
        modified_at_ms=now_ms,
        expires_at_ms=None if content is None else content.expires_at_ms,
        datatype_state=pack(dict(seen)),
        deleted=content is None,
    )


def to_version(value: Value) -> Version:
    """The inverse of `to_value`.

    Raises:
        CodecError: the value is none of a data type.
    """
    content = None
    if not value.deleted:
        content = unpack_content(value.body)
        content.expires_at_ms = value.expires_at_ms  # a touch of the object may have moved it
    return Version(_unpack_seen(value.datatype_state), content)

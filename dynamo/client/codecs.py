"""Conversions between an application's objects and stored values. Pure."""

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from email.message import Message
from typing import TYPE_CHECKING, Any, Generic, cast

from dynamo.client.errors import Undecodable
from dynamo.core.values import Value
from dynamo.errors import BadRequest

if TYPE_CHECKING:
    # `typing.TypeVar` supports `default` only from Python 3.13.
    from typing_extensions import TypeVar

    T = TypeVar("T", default=Value)
else:
    from typing import TypeVar

    T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Codec(Generic[T]):
    """How the objects of one bucket are stored.

    Attributes:
        encode: makes a value of an object; raises TypeError or ValueError if it cannot.
        decode: the inverse; raises ValueError if it cannot.
    """

    encode: Callable[[T], Value]
    decode: Callable[[Value], T]


def encode_with(
    given: T | Value | bytes, codec: Codec[T], content_type: str | None = None
) -> Value:
    """The value to store. A `Value` is stored as it is.

    Raises:
        BadRequest: the codec cannot encode it.
    """
    if isinstance(given, Value):
        return given
    try:
        value = codec.encode(cast("T", given))
    except (TypeError, ValueError, RecursionError) as error:
        raise BadRequest(f"the value cannot be stored: {error}") from error
    return replace(value, content_type=content_type) if content_type else value


def decode_with(value: Value, codec: Codec[T]) -> T:
    """The object that a value holds.

    Raises:
        Undecodable: the codec cannot decode it.
    """
    try:
        return codec.decode(value)
    except (ValueError, LookupError, RecursionError) as error:
        raise Undecodable(value, error) from error


def _from_bytes(body: object) -> Value:
    if not isinstance(body, bytes):
        raise TypeError(
            f"it must be bytes or a Value, not {type(body).__name__}; for other values give the"
            " bucket codec=dynamo.TEXT or codec=dynamo.JSON"
        )
    return Value(body=body)


def _as_stored(value: Value) -> Value:
    return value


def _from_text(text: object) -> Value:
    if not isinstance(text, str):
        raise TypeError(f"the bucket's codec takes text, not {type(text).__name__}")
    return Value(body=text.encode(), content_type="text/plain; charset=utf-8")


def _to_text(value: Value) -> str:
    header = Message()
    header["content-type"] = value.content_type
    return value.body.decode(header.get_content_charset("utf-8"))


def _from_json(data: object) -> Value:
    text = json.dumps(data, separators=(",", ":"), allow_nan=False)
    return Value(body=text.encode(), content_type="application/json")


def _to_json(value: Value) -> object:
    return json.loads(value.body)


NO_CODEC: Codec[Any] = Codec(_from_bytes, _as_stored)
"""The default codec: writes take bytes or a `Value`, and reads return a `Value`."""

TEXT: Codec[str] = Codec(_from_text, _to_text)
"""Strings: written as UTF-8, and read in the charset of their content type."""

JSON: Codec[Any] = Codec(_from_json, _to_json)
"""Dicts, lists, strings, numbers, booleans and None."""

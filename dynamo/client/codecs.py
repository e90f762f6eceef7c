"""Conversions between an application's objects and stored values. Pure."""

import json
import marshal
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from email.message import Message
from typing import TYPE_CHECKING, Any, Generic, cast, get_origin, overload

import msgspec

from dynamo.client.checked_values import checked_value
from dynamo.client.errors import Undecodable
from dynamo.client.models.documents import JsonPath, field_path
from dynamo.client.models.formats import ModelFormat
from dynamo.client.paths import Name
from dynamo.core.values import Value
from dynamo.errors import BadRequest

if TYPE_CHECKING:
    # `typing.TypeVar` supports `default` only from Python 3.13.
    from typing_extensions import TypeVar

    T = TypeVar("T", default=Value)
else:
    from typing import TypeVar

    T = TypeVar("T")

UTF8_TEXT = "text/plain; charset=utf-8"
_DECODE_ERRORS = (ValueError, LookupError, RecursionError, TypeError, AttributeError)

_encode_json = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode


@dataclass(frozen=True, slots=True, init=False)
class Codec(Generic[T]):
    """A pair of functions that convert between an application's objects and stored values.

    The functions either work on the body, as in `Codec(json.dumps, json.loads)` and
    `Codec(pickle.dumps, pickle.loads)`, or on a `Value`, which also lets them set the content type,
    metadata and indexes.

    Attributes:
        encode: Converts an object to `str`, `bytes` or a `Value`. It should raise `TypeError` or
            `ValueError` for an object that it cannot convert.
        decode: Converts the same type back to an object. It should raise `ValueError` for a value
            that it cannot convert.
    """

    encode: Callable[[T], Value]
    decode: Callable[[Value], T]

    @overload
    def __init__(self, encode: Callable[[T], Value], decode: Callable[[Value], T]) -> None: ...
    @overload
    def __init__(self, encode: Callable[[T], str], decode: Callable[[str], T]) -> None: ...
    @overload
    def __init__(self, encode: Callable[[T], bytes], decode: Callable[[bytes], T]) -> None: ...
    def __init__(self, encode: Callable[[T], Any], decode: Callable[[Any], T]) -> None:
        object.__setattr__(self, "encode", encode)
        object.__setattr__(self, "decode", decode)


@dataclass(frozen=True)
class ModelCodec(Codec[T]):
    """The codec of a dataclass, a msgspec struct or a pydantic model."""

    format: ModelFormat


class UpdateInstruction:
    """The base of `Write` and `DELETE`, which a codec such as pickle would store as values."""

    __slots__ = ()


def codec_for(given: Codec[T] | type[T]) -> Codec[T]:
    """Convert the `codec` argument of `Client.bucket` to a `Codec`.

    Raises:
        BadRequest: it is neither a codec nor a supported class.
    """
    if isinstance(given, Codec):
        return given
    if not (get_origin(given) or isinstance(given, type)):
        raise BadRequest(
            "codec must be dynamo.JSON, dynamo.TEXT, a Codec, a dataclass, a msgspec struct or a"
            f" pydantic model, got {given!r:.80}"
        )
    model = ModelFormat(given)
    return ModelCodec(model.encode, model.decode, model)


def encode_with(
    given: T | Value | bytes, codec: Codec[T], content_type: str | None = None
) -> Value:
    """Return the value to store. A `Value` bypasses the codec.

    Raises:
        BadRequest: the codec cannot encode the object, or the value is malformed.
    """
    if isinstance(given, Value):
        return checked_value(replace(given, content_type=content_type) if content_type else given)
    if isinstance(given, UpdateInstruction):
        raise BadRequest(
            "Write and DELETE can be returned only by the function of an update; otherwise, pass"
            " ttl_s or indexes as arguments, or call delete"
        )
    try:
        value = _as_value(codec.encode(cast("T", given)), codec)
        if content_type and value.content_type == UTF8_TEXT:
            _require_same_text(value, content_type)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise BadRequest(f"the value cannot be stored: {error}") from error
    return checked_value(replace(value, content_type=content_type) if content_type else value)


def _as_value(encoded: object, codec: Codec[T]) -> Value:
    if isinstance(encoded, Value):
        return encoded
    if not isinstance(encoded, str | bytes):
        kind = type(encoded).__name__
        raise TypeError(f"the codec's encode must return str, bytes or a Value, got {kind}")
    value = _from_text(encoded) if isinstance(encoded, str) else Value(body=encoded)
    try:
        codec.decode(value)
    except _DECODE_ERRORS:
        return value
    # A function such as `str` accepts anything, so reads would silently convert the wrong thing.
    raise TypeError(
        f"the codec's encode returns {type(encoded).__name__}, but its decode accepts a Value;"
        " make encode return a Value, and make decode read Value.body"
    )


def decode_with(value: Value, codec: Codec[T], key: Name | None = None) -> T:
    """Return the object that a value holds. `key` is used only in the error.

    Nothing says which type a custom `decode` expects. It is given the `Value` first, and the body
    if it rejects that. Writes ensure that a function that expects the body does reject a `Value`.

    Raises:
        Undecodable: the codec cannot decode it.
    """
    errors: list[Exception] = []
    for argument in [value] if is_built_in(codec) else _forms_of(value):
        try:
            return codec.decode(cast("Value", argument))
        except _DECODE_ERRORS as error:
            errors.append(error)
    # A TypeError or AttributeError usually means only that the argument had the wrong form.
    reasons: Sequence[Exception] = [
        error for error in errors if not isinstance(error, TypeError | AttributeError)
    ]
    reasons = reasons or [error for error in errors if isinstance(error, TypeError)] or errors
    messages = dict.fromkeys(map(str, reasons))
    reason = reasons[0] if len(messages) == 1 else ValueError("; ".join(messages))
    raise Undecodable(value, reason, key) from reasons[0]


def is_built_in(codec: Codec[T]) -> bool:
    """Whether the codec's functions come from this package and not from the application."""
    return codec is NO_CODEC or codec is JSON or codec is TEXT or isinstance(codec, ModelCodec)


def are_same_codec(first: Codec[Any], second: Codec[Any]) -> bool:
    """Whether two codecs are equal, even if each bucket has made its own from one class."""
    if isinstance(first, ModelCodec) and isinstance(second, ModelCodec):
        return first.format == second.format
    return first == second


def as_utf8(content_type: str) -> str:
    """Replace the charset of a content type, if it names one other than UTF-8."""
    header = Message()
    header["content-type"] = content_type
    if header.get_content_charset("utf-8") == "utf-8":
        return content_type
    header.set_param("charset", "utf-8", requote=False)
    return str(header["content-type"])


def _forms_of(value: Value) -> Iterator[Value | str | bytes]:
    yield value
    is_text = value.content_type.startswith("text/")
    if not is_text:
        yield value.body
    with suppress(ValueError, LookupError):
        yield _to_text(value)
    if is_text:
        yield value.body


def _from_bytes(body: object) -> Value:
    if not isinstance(body, bytes):
        raise TypeError(
            f"expected bytes or a Value, got {type(body).__name__}; to store other types, give the"
            " bucket codec=dynamo.TEXT or codec=dynamo.JSON"
        )
    return Value(body=body)


def _as_stored(value: Value) -> Value:
    return value


def _from_text(text: object) -> Value:
    if not isinstance(text, str):
        raise TypeError(f"the bucket's codec expects str, got {type(text).__name__}")
    return Value(body=text.encode(), content_type=UTF8_TEXT)


def _to_text(value: Value) -> str:
    header = Message()
    header["content-type"] = value.content_type
    return value.body.decode(header.get_content_charset("utf-8"))


def _require_same_text(value: Value, content_type: str) -> None:
    with suppress(ValueError, LookupError):
        if _to_text(replace(value, content_type=content_type)) == value.body.decode():
            return
    raise ValueError(
        f"text is written as UTF-8, and would not be read back as {content_type!r:.80}; omit the"
        " charset, or pass a Value with the encoded body"
    )


def _from_json(data: object) -> Value:
    return Value(body=_plain_json(data) or _converted_json(data), content_type="application/json")


def _plain_json(data: object) -> bytes | None:
    """Encode `data`, if it is read back equal without any conversion.

    msgspec silently converts sets, dates and NaN. Decoding and comparing runs in C, so it detects
    that much faster than an inspection of `data` in Python could. It would not detect that msgspec
    ignores the order of an `OrderedDict`, so subclasses are excluded first.
    """
    with suppress(TypeError, ValueError, OverflowError, msgspec.MsgspecError):
        marshal.dumps(cast("Any", data), 2)  # rejects subclasses; version 2 is the fastest
        body = msgspec.json.encode(data)
        if msgspec.json.decode(body) == data:
            return body
    return None


def _converted_json(data: object) -> bytes:
    """Encode tuples, subclasses and lone surrogates, or explain why `data` is not JSON."""
    body = _encode_json(data).encode()
    if json.loads(body) != _with_lists(data):
        raise ValueError(next(_renamed_keys(data, ()), "it would not be read back equal from JSON"))
    return body


def _with_lists(data: object) -> object:
    """A copy of `data` with a list in place of each tuple."""
    if isinstance(data, dict):
        return {name: _with_lists(item) for name, item in data.items()}
    return list(map(_with_lists, data)) if isinstance(data, list | tuple) else data


def _renamed_keys(data: object, path: JsonPath) -> Iterator[str]:
    """Describe each dict key in `data` that `json.dumps` silently converts to a string."""
    if not isinstance(data, dict | list | tuple):
        return
    where = f" at {field_path(path)!r:.200}" if path else ""
    for step, item in data.items() if isinstance(data, dict) else enumerate(data):
        if isinstance(data, dict) and not isinstance(step, str):
            yield (
                f"the dict key {step!r:.80}{where} would be read back as a string; convert it with"
                " str(), or use a typed codec such as dict[int, int]"
            )
        yield from _renamed_keys(item, (*path, step))


def _to_json(value: Value) -> object:
    return json.loads(value.body)


NO_CODEC: Codec[Any] = Codec(_from_bytes, _as_stored)
"""The default codec: writes take bytes or a `Value`, and reads return a `Value`."""

DEFAULT_CODEC: Codec[Value] = NO_CODEC
"""`NO_CODEC` with its exact type, from which pyright infers the type of a plain bucket."""

TEXT: Codec[str] = Codec(_from_text, _to_text)
"""The codec for strings. It writes UTF-8, and reads the charset that the content type declares."""

JSON: Codec[Any] = Codec(_from_json, _to_json)
"""The codec for dicts, lists, strings, numbers, booleans and None.

A tuple is stored as a list. NaN, and a dict key that is not a string, are rejected. If a value
is updated or written back, the numbers that have not changed keep their stored digits.
"""

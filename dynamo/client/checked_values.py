"""Validates a `Value` that an application built, and converts natural forms to the stored ones.

`Value` itself validates nothing, because nodes construct one for every request.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from dynamo.client.paths import name_bytes
from dynamo.core.values import Link, Value
from dynamo.errors import BadRequest


def checked_value(value: Value) -> Value:
    """Return `value` with a bytes body, and with tuples for its metadata, links and indexes.

    Raises:
        BadRequest: an attribute cannot be stored as it is.
    """
    if value.expires_at_ms is not None:
        raise BadRequest("a write cannot set Value.expires_at_ms; pass ttl_s instead")
    if value.deleted:
        raise BadRequest("a write cannot set Value.deleted; call delete() instead")
    _text(value.content_type, "content_type")
    _text(value.content_encoding or "", "content_encoding")
    if type(value.body) is bytes and (value.meta, value.indexes, value.links) == ((), (), ()):
        return value
    checked = replace(
        value,
        body=_body(value.body),
        meta=tuple(
            (_text(name, "meta"), _text(text, "meta"))
            for name, text in _entries(value.meta, "meta", 2)
        ),
        indexes=tuple(
            (_text(field, "indexes"), _text(str(term) if type(term) is int else term, "indexes"))
            for field, terms in _entries(value.indexes, "indexes", 2)
            for term in (terms if isinstance(terms, list | tuple | set | frozenset) else [terms])
        ),
        links=tuple(_link(*entry) for entry in _entries(value.links, "links", 3)),
    )
    if len({name.lower() for name, _ in checked.meta}) < len(checked.meta):
        raise BadRequest("Value.meta repeats a name, ignoring case; give each name only one entry")
    return checked


def _body(body: object) -> bytes:
    if isinstance(body, bytes | bytearray | memoryview):
        return bytes(body)
    if isinstance(body, str):
        try:
            return body.encode()
        except UnicodeEncodeError as error:
            raise BadRequest(f"Value.body cannot be encoded as UTF-8: {error}") from error
    raise BadRequest(
        f"Value.body must be bytes or str, got {type(body).__name__}; to store other objects, give"
        " the bucket a codec such as dynamo.JSON"
    )


def _entries(given: object, attribute: str, length: int) -> list[Any]:
    """Return the entries of a mapping or an iterable, each of which must have `length` items."""
    given = given.items() if isinstance(given, Mapping) else given or ()
    entries = list(given) if isinstance(given, Iterable) else [given]
    for entry in entries:
        if not isinstance(entry, tuple | list) or len(entry) != length:
            form = "a dict or a list of pairs" if length == 2 else "a list of (bucket, key, tag)"
            raise BadRequest(f"Value.{attribute} must be {form}, got {given!r:.80}")
    return entries


def _text(text: object, attribute: str) -> str:
    if not isinstance(text, str):
        raise BadRequest(f"expected a str in Value.{attribute}, got {text!r:.80}")
    return text


def _link(bucket: str | bytes, key: str | bytes, tag: str | bytes) -> Link:
    return name_bytes(bucket), name_bytes(key), name_bytes(tag)

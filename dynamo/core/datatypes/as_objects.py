"""Presents a data type as a plain object: under `/keys/`, in listings and in the console."""

import json
import math
from dataclasses import replace

import mmh3

from dynamo.core.datatypes.content import Content, Kind, Shown
from dynamo.core.datatypes.join import join
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.operations import ReadResult
from dynamo.core.datatypes.versions import decode_version
from dynamo.core.expiry import expiry_times
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Siblings

SUMMARY_TYPE = "application/riak_summary"
STRING_TYPE = "application/octet-stream"

_encode = json.JSONEncoder(separators=(",", ":")).encode


def join_datatype_siblings(
    state: Siblings, now_ms: int, seen: ReadResult | None = None
) -> tuple[list[tuple[Dot, Value]], Content | None]:
    """A key's siblings with all data type siblings joined into one, and the joined content.

    The joined value is the newest data type sibling, with the expiry of the joined content. Its
    body means nothing until `render_value` sets it. If the join is empty, the joined value is
    expired or a tombstone. For a large collection, `seen` supplies the content, already joined.

    Raises:
        CodecError: a value is malformed.
    """
    values = expiry_times.values_with_expiry(state)
    typed = [entry for entry in values if entry[1].datatype_state]
    if all(value.deleted for _, value in typed):
        return values, None
    if seen is None:
        content = join([decode_version(value) for _, value in typed], now_ms)
    elif (content := seen.found) and (content.kind is Kind.OBJECT or content.expiry_ms <= now_ms):
        content = None
    if len(typed) == 1 and (content is None or content.expires_at_ms == typed[0][1].expires_at_ms):
        return values, content
    _, value = max(typed, key=lambda entry: (not entry[1].deleted, entry[1].modified_at_ms))
    if content is not None:
        value = replace(value, expires_at_ms=content.expires_at_ms)
    elif value.is_alive(now_ms):
        value = replace(value, body=b"", expires_at_ms=None, deleted=True)
    # The joined value gets a made-up dot, hashed from the siblings' dots. Its ETag is made from
    # that dot, and must change whenever any sibling does.
    name = Actor(mmh3.hash_bytes(repr([dot for dot, _ in typed]))[:ACTOR_BYTES])
    plain = [entry for entry in values if not entry[1].datatype_state]
    return [*plain, (Dot(name, len(typed)), value)], content


def render_value(value: Value, content: Content) -> Value:
    """Give a data type's value a body for clients: raw bytes for a string, JSON for other kinds.

    For a large collection whose members were not read, the body has the kind and member count.
    """
    if is_chunked(content.root):
        body = to_json({"type": content.kind, "count": len(content.root.children)})
        return replace(value, body=body, content_type=SUMMARY_TYPE)
    if content.kind is Kind.STRING:
        body = content.root.text
    else:
        body = to_json(as_json_value(content.value))
    return replace(value, body=body, content_type=content_type_of(content.kind))


def content_type_of(kind: Kind) -> str:
    """The content type with which `render_value` shows a data type."""
    return STRING_TYPE if kind is Kind.STRING else f"application/riak_{kind}"


def to_json(document: object) -> bytes:
    """JSON in ASCII, without blanks."""
    return _encode(document).encode()


def as_json_value(value: Shown) -> object:
    """Convert a data type's value for JSON. Bytes that are not UTF-8 become backslash escapes."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, float):
        return score_as_json(value)
    if isinstance(value, list):
        return [member.decode("utf-8", "backslashreplace") for member in value]
    if isinstance(value, dict):
        return {
            name.decode("utf-8", "backslashreplace"): (
                field.decode("utf-8", "backslashreplace")
                if type(field) is bytes
                else as_json_value(field)
            )
            for name, field in value.items()
        }
    return value


def score_as_json(score: float) -> float | str:
    """A sorted set's score as a JSON value. JSON lacks infinity, so it becomes "inf" or "-inf"."""
    if math.isinf(score):
        return str(score)
    return int(score) if score.is_integer() and abs(score) <= 2**53 else score

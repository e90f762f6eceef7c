"""Writes and deletes of many keys."""

from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Mapping
from typing import Any, NamedTuple

from dynamo.client.answers import reports_no_value
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.bulk.pages import BulkCall, BulkOperation, key_bytes
from dynamo.client.codecs import Codec
from dynamo.client.errors import unconfirmed_absence
from dynamo.client.indexes import Indexes, with_index_entries
from dynamo.client.options import DeleteOptions, PutOptions
from dynamo.client.origins import encode_for_put
from dynamo.client.paths import Name
from dynamo.client.usage_warnings import UNDELETED, UNREPLACED, warn_of_stand_ins
from dynamo.client.values import Context
from dynamo.core.bulk.bulk import (
    BulkResult,
    DeleteItem,
    PutItem,
    encode_text_or_binary,
    json_fields_of,
    to_json,
)
from dynamo.core.encoding.header_values import is_valid_term
from dynamo.core.expiry.ttl import lifetime_errors
from dynamo.errors import BadRequest

_Delete = Name | tuple[Name, Context | None]


class Put(NamedTuple):
    """One write in a `BucketClient.put_many` call.

    Attributes:
        key: The key to write.
        value: An object for the bucket's codec, or a `Value`, which is stored unchanged.
        context: The context of an earlier read. The write replaces the values that the read
            returned.
        ttl_s: The TTL for this value, which overrides the `ttl_s` of the call.
        indexes: Secondary index terms, as for `BucketClient.put`.
    """

    key: Name
    value: Any
    context: Context | None = None
    ttl_s: float | None = None
    indexes: Indexes | None = None


async def put_many(
    requests: BucketRequestSender,
    values: Mapping[Any, Any]
    | Iterable[tuple[Name, Any] | Put]
    | AsyncIterable[tuple[Name, Any] | Put],
    options: PutOptions,
    codec: Codec[Any],
    put: Callable[..., Awaitable[None]],
    context_refusal: str | None,
) -> None:
    """Implements `BucketClient.put_many`.

    `put` stores any value too large for a bulk request. If there is a `context_refusal`, each write
    with a context fails with that message.
    """

    def encode(given: tuple[Name, Any] | Put) -> tuple[bytes, bytes]:
        key, value, context, ttl_s, indexes = _as_put(given)
        if context is not None and context_refusal:
            raise BadRequest(context_refusal)
        if ttl_s is not None and (wrong := lifetime_errors({"ttl_s": ttl_s})):
            raise BadRequest(f"ttl_s {wrong['ttl_s']}")
        name = key_bytes(key)
        text, binary = encode_text_or_binary(name)
        encoded = encode_for_put(value, codec, context, options)
        encoded = with_index_entries(encoded, indexes)
        item = PutItem(text, binary, *json_fields_of(encoded))
        item.ttl_s = ttl_s
        if encoded.modified_at_ms and not all(is_valid_term(term) for _, term in encoded.indexes):
            item.modified_at_ms = encoded.modified_at_ms  # a stored term is accepted as it is
        item.context = _context_token(context)
        return name, to_json(item)

    def alone(given: tuple[Name, Any] | Put) -> Awaitable[None]:
        key, value, context, ttl_s, indexes = _as_put(given)
        own = options if ttl_s is None else {**options, "ttl_s": ttl_s}
        return put(key, value, context=context, indexes=indexes, **own)

    operation = BulkOperation("put", PutOptions, encode, _warn_if_at_stand_ins, alone)
    writes = values.items() if isinstance(values, Mapping) else values
    await BulkCall(requests, operation, writes, options).run()


async def delete_many(
    requests: BucketRequestSender,
    keys: Iterable[_Delete] | AsyncIterable[_Delete],
    options: DeleteOptions,
) -> list[bool]:
    """See `BucketClient.delete_many`."""
    operation = BulkOperation("delete", DeleteOptions, _encode_delete, _key_existed, _too_large)
    return await BulkCall(requests, operation, keys, options).run()


def _as_put(given: object) -> Put:
    if isinstance(given, Put):
        return given
    if isinstance(given, tuple | list) and len(given) == 2:
        return Put(*given)
    raise BadRequest(f"each write must be a (key, value) pair or a Put, got {given!r:.80}")


def _context_token(context: object) -> bytes | None:
    if context is None:
        return None
    if not isinstance(context, Context):
        raise BadRequest(f"context must come from a read, got {context!r:.80}")
    return context.token


def _encode_delete(given: _Delete) -> tuple[bytes, bytes]:
    key, context = given if isinstance(given, tuple) and len(given) == 2 else (given, None)
    name = key_bytes(key)
    return name, to_json(DeleteItem(*encode_text_or_binary(name), _context_token(context)))


def _warn_if_at_stand_ins(result: BulkResult) -> None:
    if result.primaries == 0:
        warn_of_stand_ins(UNREPLACED)


def _key_existed(result: BulkResult) -> bool:
    if result.primaries == 0:
        if result.status != 204 and not reports_no_value(result.warning or ""):
            raise unconfirmed_absence()
        warn_of_stand_ins(UNDELETED)
    return result.status == 204 and not reports_no_value(result.warning or "")


def _too_large(_: _Delete) -> Awaitable[bool]:
    raise BadRequest("context is too long to have come from a read")

"""Reads of many keys."""

from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from typing import TypeVar

from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.bulk.pages import BulkCall, BulkOperation, key_bytes
from dynamo.client.codecs import Codec, T
from dynamo.client.misses import unconfirmed_miss_error
from dynamo.client.options import GetOptions
from dynamo.client.paths import Name
from dynamo.client.values import Context, Found, Resolver
from dynamo.core.bulk.bulk import (
    BulkResult,
    BulkSibling,
    KeyItem,
    encode_text_or_binary,
    to_json,
    value_from_bulk_item,
)
from dynamo.core.values import Value

_Key = TypeVar("_Key", bound=Name)


def make_bulk_read_call(
    requests: BucketRequestSender,
    keys: Iterable[_Key] | AsyncIterable[_Key],
    options: GetOptions,
    codec: Codec[T],
    resolve: Resolver[T] | None,
    get: Callable[..., Awaitable[Found[T]]],
) -> BulkCall[_Key, Found[T]]:
    """Make the bulk call that reads these keys.

    `get` reads a single key whose value is too large for a bulk response, or whose replicas the
    bulk request did not reach.
    """

    def reread(key: _Key, timeout_s: float) -> Awaitable[Found[T]]:
        return get(key, **{**options, "timeout_s": timeout_s})

    def decode(result: BulkResult) -> Found[T]:
        found = found_of_result(codec, resolve, result)
        if not (found or found.reached_primary or options.get("allow_partial")):
            raise unconfirmed_miss_error()
        return found

    operation: BulkOperation[_Key, Found[T]] = BulkOperation(
        "get", GetOptions, _encode, decode, lambda key: get(key, **options), reread
    )
    return BulkCall(requests, operation, keys, options)


def found_of_result(codec: Codec[T], resolve: Resolver[T] | None, result: BulkResult) -> Found[T]:
    """Convert the bulk result of a key that was read to what `get` would return."""
    siblings = result.values or ()
    return Found(
        siblings=tuple(map(value_of_sibling, siblings)),
        ttls_s=tuple([sibling.ttl_s or None for sibling in siblings]),
        context=None if result.context is None else Context(result.context),
        etag=result.etag,
        reached_primary=result.primaries != 0,
        accepts_equal_siblings=result.conflict_policy is None,
        resolve=resolve,
        codec=codec,
        key=result.key or result.key_base64,
    )


def _encode(key: Name) -> tuple[bytes, bytes]:
    name = key_bytes(key)
    return name, to_json(KeyItem(*encode_text_or_binary(name)))


def value_of_sibling(sibling: BulkSibling) -> Value:
    """Convert a value or a tombstone from its JSON form."""
    if sibling.deleted:
        return Value(body=b"", modified_at_ms=sibling.modified_at_ms, deleted=True)
    return value_from_bulk_item(sibling, sibling.modified_at_ms)

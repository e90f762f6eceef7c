"""The requests for one key of a bucket: get, put, delete and touch.

Writes use POST, because proxies may resend a PUT or a DELETE when a node fails (RFC 9110, 9.2.2).
The second copy could create a sibling, or fail its condition although the first one was applied.
"""

from collections.abc import Mapping
from functools import partial
from typing import Generic, Unpack

from dynamo.client.answers import (
    HttpAnswer,
    did_key_exist,
    expect_status,
    has_reached_primary,
    parse_get_result,
)
from dynamo.client.bucket_admin import CHECK_S, BucketAdmin
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.codecs import Codec, T
from dynamo.client.conditions import Expected, can_be_condition, condition_headers
from dynamo.client.headers import VCLOCK, headers_for_put, parse_context
from dynamo.client.indexes import Indexes, with_index_entries
from dynamo.client.misses import read_and_confirm_miss
from dynamo.client.options import (
    DeleteOptions,
    GetOptions,
    PutOptions,
    UpdateOptions,
)
from dynamo.client.origins import encode_for_put
from dynamo.client.paths import Name, key_path
from dynamo.client.requests import ClientRequest
from dynamo.client.usage_warnings import UNDELETED, UNREPLACED, warn_of_stand_ins, why_no_siblings
from dynamo.client.values import Context, Found, Resolver, is_from_miss
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DynamoError

# Asks for all siblings in one answer.
_ACCEPT = {"accept": "multipart/mixed, */*;q=0.9"}

_CHECKED_MAX = 1000
"""The most buckets that a client remembers, since an application may have one for each user."""


def expect_stored(answer: HttpAnswer) -> None:
    """Check the response to a put, and warn if only stand-ins have stored it."""
    expect_status(answer, 204, read=False)
    if not has_reached_primary(answer):
        warn_of_stand_ins(UNREPLACED)


class SingleKeyRequests(BucketAdmin, Generic[T]):
    """The part of `BucketClient` whose methods each send one request for one key."""

    def __init__(
        self, requests: BucketRequestSender, codec: Codec[T], resolve: Resolver[T] | None
    ) -> None:
        super().__init__(requests)
        self._codec = codec
        self._resolve = resolve

    async def get(self, key: Name, **options: Unpack[GetOptions]) -> Found[T]:
        """Read `key`. A missing key does not raise an exception; it returns a falsy result.

        Raises:
            QuorumError: Too few replicas responded. Also raised if only stand-ins report the key
                as missing, since it may exist, unless you pass `allow_partial`.
        """
        read = partial(self._read, key)
        return await read_and_confirm_miss(read, options, self._client_parts.timeout_s)

    async def _read(self, key: Name, options: GetOptions) -> Found[T]:
        """Read a key with one request. The caller must handle a miss that reached no primary."""
        full_key = self._requests.key(key)
        request = ClientRequest(method="GET", path=key_path(full_key), headers=_ACCEPT)
        answer = await self._requests.send_request(full_key, request, options, GetOptions)
        return parse_get_result(
            answer, read=True, resolve=self._resolve, codec=self._codec, key=key
        )

    async def put(
        self,
        key: Name,
        value: T | Value | bytes,
        *,
        content_type: str | None = None,
        context: Context | None = None,
        if_match: Expected | None = None,
        if_none_match: bool = False,
        indexes: Indexes | None = None,
        **options: Unpack[PutOptions],
    ) -> None:
        """Store a value.

        A value that was read keeps its content type, its undeclared fields and the digits of its
        unchanged numbers, as in `update`. So does a copy that is written with the read's context.
        To keep its expiry, index entries, metadata and links as well, pass `keep="all"`.

        Of several racing conditional writes, at most one succeeds. Such a write needs a majority
        of the key's primaries, unless it has `sloppy_condition`.

        Args:
            key: The key to write.
            value: An object for the bucket's codec, or a `Value`, which is stored as it is.
                Bytes do not bypass the codec.
            content_type: Overrides the content type of the codec or of the `Value`.
            context: The context of a read, whose values this write replaces. Without one, the write
                replaces the current values, but adds a sibling in a bucket with `allow_mult`. In a
                consistent bucket, the context is also a condition, and a write without any version
                can only create the key.
            if_match: Write only if the key is unchanged. Accepts the result of `get`, its `etag`,
                or `"*"` for any existing value.
            if_none_match: Write only if the key has no value.
            indexes: Secondary index terms for `query`, such as `{"user_bin": "ann"}`.
            **options: The write quorum, TTL and other options.

        Raises:
            BadRequest: The value would not be read back as it is. Also raised for a context without
                a condition, if the bucket has a resolver but keeps no siblings.
            ConditionFailed: The condition does not hold, and the key is unchanged.
            QuorumError: Too few replicas responded. Also raised for `if_none_match` if only
                stand-ins report the key as missing, unless the bucket has `allow_mult`.
        """
        context = context or getattr(if_match, "context", None)
        encoded = encode_for_put(value, self._codec, context, options, content_type)
        written = with_index_entries(encoded, indexes)
        conditions = condition_headers(context, if_match, if_none_match=if_none_match)
        expect_stored(await self._write(key, written, conditions, options))

    async def put_returning(
        self,
        key: Name,
        value: T | Value | bytes,
        *,
        content_type: str | None = None,
        context: Context | None = None,
        if_match: Expected | None = None,
        if_none_match: bool = False,
        indexes: Indexes | None = None,
        **options: Unpack[PutOptions],
    ) -> Found[T]:
        """Like `put`, but return the key's new state, including the context for the next write."""
        context = context or getattr(if_match, "context", None)
        encoded = encode_for_put(value, self._codec, context, options, content_type)
        written = with_index_entries(encoded, indexes)
        conditions = condition_headers(context, if_match, if_none_match=if_none_match)
        answer = await self._write(key, written, conditions, options, returns=True)
        return parse_get_result(
            answer, read=False, resolve=self._resolve, codec=self._codec, key=key
        )

    async def delete(
        self,
        key: Name,
        *,
        context: Context | None = None,
        if_match: Expected | None = None,
        **options: Unpack[DeleteOptions],
    ) -> bool:
        """Delete the values that `context` covers or, without a context, all current values.

        `if_match` is a condition, as for `put`. So is `context` in a consistent bucket. In any
        other bucket without siblings, a delete with a context also removes newer values. In every
        bucket, a delete with the context of a missing key removes nothing.

        Returns:
            False if no value was found, or if the context is that of a missing key.

        Raises:
            ConditionFailed: The condition does not hold, and the key is unchanged.
            QuorumError: Too few replicas responded. Without a context, also raised if no primary
                responded: always with the default conflict policy, and with `allow_mult` if the
                stand-ins have no value.
        """
        headers = condition_headers(context, if_match)
        answer = await self._delete(key, headers, options)
        was_there = did_key_exist(answer)
        if not has_reached_primary(answer):
            warn_of_stand_ins(UNDELETED)
        # A delete with a context is never answered with 404, even if it can remove nothing.
        sent = parse_context(headers)
        return was_there and (sent is None or not is_from_miss(sent))

    async def touch(self, key: Name, **options: Unpack[UpdateOptions]) -> bool:
        """Make the value expire `ttl_s` seconds from now, or never if `ttl_s` is 0.

        A touch never undoes a concurrent write or delete.

        Returns:
            False if the key has no value, or has already expired.

        Raises:
            QuorumError: Too few replicas responded, or only stand-ins did and they have no value.
        """
        full_key = self._requests.key(key)
        request = ClientRequest(
            method="POST",
            path=f"{key_path(full_key)}/touch",
            is_idempotent=True,
            retry_bucket=self._requests.bucket,
        )
        answer = await self._requests.send_request(full_key, request, options, UpdateOptions)
        return did_key_exist(answer)

    async def _delete(
        self, key: Name, conditions: dict[str, str], options: DeleteOptions
    ) -> HttpAnswer:
        full_key = self._requests.key(key)
        request = ClientRequest(
            method="POST",
            path=f"{key_path(full_key)}/delete",
            headers=conditions,
            retry_bucket=self._requests.bucket,
        )
        shared = self._client_parts
        await shared.loads.invalidate(full_key, options.get("timeout_s") or shared.timeout_s)
        return await self._requests.send_request(full_key, request, options, DeleteOptions)

    async def _write(
        self,
        key: Name,
        value: Value,
        conditions: Mapping[str, str],
        options: PutOptions,
        *,
        returns: bool = False,
    ) -> HttpAnswer:
        full_key = self._requests.key(key)
        request = ClientRequest(
            method="POST",
            path=key_path(full_key),
            options=[("returnbody", returns or None)],
            headers={**_ACCEPT, **conditions, **headers_for_put(value, None)},
            body=value.body,
            retry_bucket=self._requests.bucket,
        )
        has_only_context = conditions.keys() == {VCLOCK}
        if has_only_context and (refusal := await self._check_resolver(options.get("timeout_s"))):
            raise BadRequest(refusal)
        return await self._requests.send_request(full_key, request, options, PutOptions)

    async def _check_resolver(self, timeout_s: float | None) -> str | None:
        """Return why a write must not rely on the resolver, if the bucket keeps no siblings.

        A bucket that passes is recorded in `SharedClientState.checked`, and is not checked again.
        If its properties cannot be read, it is neither refused nor recorded.
        """
        bucket = self._requests.bucket
        shared = self._client_parts
        if self._resolve is None or bucket in shared.checked:
            return None
        try:
            properties = await self._conflict_properties(min(timeout_s or CHECK_S, CHECK_S))
        except DynamoError:
            return None
        is_consistent = properties.get("consistent")
        if not is_consistent and (reason := why_no_siblings(properties)):
            return (
                f"the resolver would never be called: the bucket has {reason}, so it keeps only one"
                " of several concurrent writes. Write conditionally, remove the resolver, or use a"
                " bucket that keeps siblings"
            )
        if len(shared.checked) >= _CHECKED_MAX:
            shared.checked.clear()
            shared.with_siblings.clear()
        shared.checked.add(bucket)
        if not is_consistent:
            shared.with_siblings.add(bucket)
        return None

    def _needs_condition(self, seen: Found[T]) -> bool:
        """Whether a write after the read `seen` needs a condition, since nothing would merge it."""
        can_merge = (
            self._resolve is not None and self._requests.bucket in self._client_parts.checked
        )
        return not can_merge and can_be_condition(seen)

    async def _could_hide_value(self, seen: Found[T], options: UpdateOptions) -> bool:
        """Whether a write after the read `seen` could overwrite a value that the read missed.

        That is so if only stand-ins said "not found", unless the application is prepared for the
        sibling: it has enabled `allow_mult`, or has a resolver for a bucket that keeps siblings.
        """
        if seen.exists or seen.reached_primary:
            return False
        timeout_s = options.get("timeout_s")
        if self._resolve is None:
            return not await self._has_siblings_policy(timeout_s)
        await self._check_resolver(timeout_s)
        return self._requests.bucket not in self._client_parts.with_siblings

"""The requests for one key of a bucket: get, put, delete and touch."""

from collections.abc import Mapping
from typing import Generic, Unpack

from dynamo.client.answers import (
    HttpAnswer,
    did_key_exist,
    expect_status,
    has_reached_primary,
    parse_get_result,
    require_route,
)
from dynamo.client.bucket_admin import BucketAdmin
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.codecs import Codec, T, encode_with
from dynamo.client.conditions import Expected, condition_headers
from dynamo.client.headers import VCLOCK, headers_for_put
from dynamo.client.indexes import Indexes, with_index_entries
from dynamo.client.options import (
    DeleteOptions,
    PutOptions,
    ReadOptions,
    UpdateOptions,
)
from dynamo.client.paths import Name, key_path
from dynamo.client.requests import ClientRequest
from dynamo.client.usage_warnings import UNDELETED, UNREPLACED, warn_of_stand_ins
from dynamo.client.values import Context, Found, Resolver
from dynamo.core.values import Value

# Asks for all siblings in one answer.
_ACCEPT = {"accept": "multipart/mixed, */*;q=0.9"}


class SingleKeyRequests(BucketAdmin, Generic[T]):
    """The part of `BucketClient` whose methods each send one request for one key."""

    def __init__(
        self, requests: BucketRequestSender, codec: Codec[T], resolve: Resolver[T] | None
    ) -> None:
        super().__init__(requests)
        self._codec = codec
        self._resolve = resolve

    async def get(self, key: Name, **options: Unpack[ReadOptions]) -> Found[T]:
        """Read `key`. A missing key is not an error, and its result is falsy.

        With `pr=1`, the read fails if no primary answers. Otherwise see `Found.reached_primary`.
        """
        full_key = self._requests.key(key)
        request = ClientRequest(method="GET", path=key_path(full_key), headers=_ACCEPT)
        answer = await self._requests.send_request(full_key, request, options, ReadOptions)
        return parse_get_result(answer, read=True, resolve=self._resolve, codec=self._codec)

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
        """Store `value` and replace everything that `context` covers.

        Without a context, the write is concurrent with existing values. A `Value` is stored as it
        is, with its own content type. `indexes`, such as `{"user_bin": "ann"}`, are for `query`.

        With `if_none_match`, the key must have no value. With `if_match`, it must be as that read
        found it, or have that ETag. Of racing writes one succeeds, but outside a consistent bucket
        two can, if the network is partitioned or a node fails or stalls. In a consistent bucket
        `context` is a condition too, and a write that names no version only creates a missing key.

        Raises:
            ConditionFailed: the key is not as expected, and stays as it is.
            QuorumError: also if `if_none_match` was given, only stand-ins say that there is no
                value, and the bucket keeps no siblings.
        """
        written = with_index_entries(encode_with(value, self._codec, content_type), indexes)
        conditions = condition_headers(context, if_match, if_none_match=if_none_match)
        answer = await self._write(key, written, conditions, options)
        expect_status(answer, 204, read=False)
        if not has_reached_primary(answer):
            warn_of_stand_ins(UNREPLACED)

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
        """Like `put`, but return the state after the write, with the context for the next one."""
        written = with_index_entries(encode_with(value, self._codec, content_type), indexes)
        conditions = condition_headers(context, if_match, if_none_match=if_none_match)
        answer = await self._write(key, written, conditions, options, returns=True)
        return parse_get_result(answer, read=False, resolve=self._resolve, codec=self._codec)

    async def delete(
        self,
        key: Name,
        *,
        context: Context | None = None,
        if_match: Expected | None = None,
        **options: Unpack[DeleteOptions],
    ) -> bool:
        """Delete everything that `context` covers; without a context, all that the server finds.

        `if_match`, and in a consistent bucket `context`, are conditions as for `put`.

        Returns:
            False if there was no value, or the context was read from another key.

        Raises:
            ConditionFailed: the key is not as expected, and stays as it is.
            QuorumError: too few replicas answered; or no primary did, and the stand-ins have no
                value.
        """
        full_key = self._requests.key(key)
        headers = condition_headers(context, if_match)
        request = ClientRequest(method="DELETE", path=key_path(full_key), headers=headers)
        answer = await self._requests.send_request(full_key, request, options, DeleteOptions)
        if (was_there := did_key_exist(answer)) and not has_reached_primary(answer):
            warn_of_stand_ins(UNDELETED)
        return was_there

    async def touch(self, key: Name, **options: Unpack[UpdateOptions]) -> bool:
        """Let the value expire `ttl_s` from now; with 0, never. It undoes no delete or write.

        Returns:
            False if there is no value, or it has expired.

        Raises:
            QuorumError: as for `delete`.
        """
        full_key = self._requests.key(key)
        request = ClientRequest(
            method="POST", path=f"{key_path(full_key)}/touch", is_idempotent=True
        )
        answer = await self._requests.send_request(full_key, request, options, UpdateOptions)
        return did_key_exist(require_route(answer, "touch"))

    async def _write(
        self,
        key: Name,
        value: Value,
        conditions: Mapping[str, str],
        options: PutOptions,
        *,
        returns: bool = False,
        expires_at_s: float | None = None,
    ) -> HttpAnswer:
        full_key = self._requests.key(key)
        request = ClientRequest(
            method="PUT",
            path=key_path(full_key),
            options=[("returnbody", returns or None)],
            headers={**_ACCEPT, **conditions, **headers_for_put(value, None)},
            body=value.body,
            expires_at_s=expires_at_s,
        )
        if VCLOCK in conditions and self._resolve is not None:
            await self._check_resolver(options.get("timeout_s"))
        return await self._requests.send_request(full_key, request, options, PutOptions)

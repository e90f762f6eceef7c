"""The client for one bucket: requests for its keys, listings and properties."""

import contextlib
import json
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import replace
from typing import Unpack

from dynamo.client.answers import Answer, Json, JsonObject, expect, found, json_object, was_there
from dynamo.client.connections import Connections
from dynamo.client.errors import BadAnswer
from dynamo.client.headers import RECEIPT, VCLOCK, write_headers
from dynamo.client.listing import Listing
from dynamo.client.mistakes import warn_of_idle_resolver, warn_of_misspelt
from dynamo.client.options import (
    DeleteOptions,
    KeyOptions,
    ReadOptions,
    WriteOptions,
    parameters_of,
)
from dynamo.client.paths import Name, admin_path, bucket_path, key_path, name_bytes
from dynamo.client.requests import Request
from dynamo.client.values import Context, Found, Resolver
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.receipts import Receipt, decode_receipt
from dynamo.core.values import Value
from dynamo.errors import BadRequest, CodecError, DynamoError

DEFAULT_CONTENT_TYPE = "application/octet-stream"

OnReceipt = Callable[[Receipt], None]
"""Called with the receipt of a request, before the request returns or raises."""

LISTING_S = 300.0
"""The default timeout of a listing, which reads every key of the bucket."""

# Asks for all siblings in one answer.
_ACCEPT = {"accept": "multipart/mixed, */*;q=0.9"}

_IF_ABSENT = {"if-none-match": "*"}

_CHECK_S = 1.0
_CHECKED_MAX = 1000
"""The most buckets that a client checks for siblings; an application may have one for each user."""


class BucketClient:
    """One bucket of a cluster. Created by `Client.bucket`.

    The keyword `options` of a request are in dynamo/client/options.py.

    Every method may raise the errors in dynamo/client/errors.py.
    """

    def __init__(
        self,
        connections: Connections,
        bucket: Bucket,
        *,
        timeout_s: float,
        resolve: Resolver | None,
        on_receipt: OnReceipt | None,
        checked: set[Bucket],
    ) -> None:
        self._connections = connections
        self._bucket = bucket
        self._path = bucket_path(bucket)
        self._timeout_s = timeout_s
        self._resolve = resolve
        self._on_receipt = on_receipt
        self._checked = checked

    async def get(self, key: Name, **options: Unpack[ReadOptions]) -> Found:
        """Read `key`. A missing key is no error.

        With `pr=1`, the read fails if no primary answers. Otherwise see `Found.reached_primary`.
        """
        request = Request(
            method="GET",
            path=key_path(self._key(key)),
            options=parameters_of(options, ReadOptions),
            headers=_ACCEPT,
        )
        answer = await self._ask(key, request, options)
        return found(answer, read=True, resolve=self._resolve)

    async def put(
        self,
        key: Name,
        value: Value | bytes,
        *,
        content_type: str | None = None,
        context: Context | None = None,
        if_none_match: bool = False,
        **options: Unpack[WriteOptions],
    ) -> None:
        """Store `value` and replace everything that `context` covers.

        Without a context, the write is concurrent with existing values. `content_type` applies only
        to bytes; a `Value` has its own.

        With `if_none_match`, a key that has a value is left as it is. This is a check before the
        write and no lock: two such writes at the same time can both succeed.

        Raises:
            Refused: with status 412, `if_none_match` was given and the key has a value.
        """
        written = _as_value(value, content_type)
        answer = await self._write(key, written, context, if_none_match, options)
        expect(answer, 204, read=False)

    async def put_returning(
        self,
        key: Name,
        value: Value | bytes,
        *,
        content_type: str | None = None,
        context: Context | None = None,
        if_none_match: bool = False,
        **options: Unpack[WriteOptions],
    ) -> Found:
        """Like `put`, but return the state after the write, with the context for the next one."""
        written = _as_value(value, content_type)
        answer = await self._write(key, written, context, if_none_match, options, returns=True)
        return found(answer, read=False, resolve=self._resolve)

    async def delete(
        self,
        key: Name,
        *,
        context: Context | None = None,
        **options: Unpack[DeleteOptions],
    ) -> bool:
        """Delete everything that `context` covers; without a context, all that the server finds.

        Returns:
            False if there was no value.

        Raises:
            QuorumError: too few replicas answered; or no primary did, and the stand-ins have no
                value.
        """
        request = Request(
            method="DELETE",
            path=key_path(self._key(key)),
            options=parameters_of(options, DeleteOptions),
            headers={} if context is None else {VCLOCK: str(context)},
        )
        return was_there(await self._ask(key, request, options))

    async def update(
        self,
        key: Name,
        change: Callable[[Value | None], Value | bytes | None],
        *,
        timeout_s: float | None = None,
    ) -> Value | None:
        """Read a value, change it, and write it back with the context of the read.

        There is no lock. In a bucket with `allow_mult`, concurrent updates leave siblings, which
        the resolver merges at the next read. In other buckets all but one of them are lost.

        Args:
            key: the key to update.
            change: gets the current value (None if there is none) and returns the new one, or None
                to write nothing. Bytes get the content type of the current value.
            timeout_s: limit for the read and for the write, each.

        Returns:
            The written value; None if nothing was written.
        """
        found_before = await self.get(key, timeout_s=timeout_s)
        before = found_before.value
        changed = change(before)
        if changed is None:
            return None
        await self._check_resolver(timeout_s)
        value = _as_value(changed, None if before is None else before.content_type)
        await self.put(key, value, context=found_before.context, timeout_s=timeout_s)
        return value

    async def list_keys(self, *, timeout_s: float = LISTING_S) -> AsyncIterator[str]:
        """All keys of the bucket, in no order. Costly: it reads the whole bucket."""
        listing = Listing("keys")
        request = Request(method="GET", path=f"{self._path}/keys", options=[("keys", "stream")])
        async for chunk in self._connections.stream(request, timeout_s):
            for key in listing.feed(chunk):
                yield key
        if not listing.finished:
            raise BadAnswer("a listing ended early", definite=True)

    async def properties(self, *, timeout_s: float | None = None) -> JsonObject:
        """The bucket's properties, by name."""
        answer = await self._exchange(Request(method="GET", path=f"{self._path}/props"), timeout_s)
        properties = json_object(answer).get("props")
        if not isinstance(properties, dict):
            raise BadAnswer("bucket properties without 'props'", definite=True)
        return properties

    async def set_properties(
        self, changes: Mapping[str, Json], *, allow_unknown: bool = False
    ) -> None:
        """Change these properties and keep the others.

        Warns of a name that looks like a misspelt known one, unless `allow_unknown`.
        """
        if not allow_unknown:
            warn_of_misspelt(changes)
        body = json.dumps({"props": dict(changes)}).encode()
        headers = {"content-type": "application/json"}
        path = f"{self._path}/props"
        request = Request(method="PUT", path=path, headers=headers, body=body, is_idempotent=True)
        expect(await self._exchange(request), 204, read=False)

    async def reset_properties(self) -> None:
        """Reset the bucket to the properties of its type."""
        request = Request(method="DELETE", path=f"{self._path}/props", is_idempotent=True)
        expect(await self._exchange(request), 204, read=False)

    async def locate(self, key: Name) -> JsonObject:
        """The partition of `key` and the nodes that hold it."""
        return await self._report("locate", key)

    async def local(self, key: Name) -> JsonObject:
        """The copy of `key` on the node that answers."""
        return await self._report("local", key)

    async def _report(self, report: str, key: Name) -> JsonObject:
        path = admin_path(report, self._key(key))
        return json_object(await self._exchange(Request(method="GET", path=path)))

    async def _exchange(self, request: Request, timeout_s: float | None = None) -> Answer:
        time_s = self._timeout_s if timeout_s is None else timeout_s
        return await self._connections.exchange(request, time_s)

    async def _write(
        self,
        key: Name,
        value: Value,
        context: Context | None,
        if_none_match: bool,
        options: WriteOptions,
        *,
        returns: bool = False,
    ) -> Answer:
        request = Request(
            method="PUT",
            path=key_path(self._key(key)),
            options=[*parameters_of(options, WriteOptions), ("returnbody", returns or None)],
            headers=_ACCEPT | (_IF_ABSENT if if_none_match else {}) | write_headers(value, context),
            body=value.body,
        )
        if context is not None:
            await self._check_resolver(options.get("timeout_s"))
        return await self._ask(key, request, options)

    async def _check_resolver(self, timeout_s: float | None) -> None:
        """Warn, once for a client and bucket, if the resolver will never see siblings."""
        checked = self._checked
        if self._resolve is None or self._bucket in checked or len(checked) >= _CHECKED_MAX:
            return
        checked.add(self._bucket)
        try:
            properties = await self.properties(timeout_s=min(timeout_s or _CHECK_S, _CHECK_S))
        except DynamoError:
            checked.discard(self._bucket)  # the write is tried anyway
        else:
            warn_of_idle_resolver(self._bucket.bucket.decode(errors="replace"), properties)

    async def _ask(self, key: Name, request: Request, options: KeyOptions) -> Answer:
        """Send a request for an object, and pass its receipt to `on_receipt`."""
        timeout_s = options.get("timeout_s")
        request = replace(request, encoded_key=encode_key(self._key(key)))
        if self._on_receipt is None:
            return await self._exchange(request, timeout_s)
        request = replace(request, options=[*request.options, ("trace", True)])
        try:
            answer = await self._exchange(request, timeout_s)
        except DynamoError as error:
            self._report_receipt(error.receipt)
            raise
        self._report_receipt(answer.headers.get(RECEIPT, ""))
        return answer

    def _report_receipt(self, receipt: str) -> None:
        if receipt and self._on_receipt is not None:
            with contextlib.suppress(CodecError):  # a malformed receipt must not fail the request
                self._on_receipt(decode_receipt(receipt))

    def _key(self, key: Name) -> Key:
        return Key(*self._bucket, name_bytes(key))


def _as_value(value: Value | bytes, content_type: str | None) -> Value:
    if isinstance(value, Value):
        return value
    if not isinstance(value, bytes):
        raise BadRequest(f"a value must be bytes or a Value, got {type(value).__name__}")
    return Value(body=value, content_type=content_type or DEFAULT_CONTENT_TYPE)

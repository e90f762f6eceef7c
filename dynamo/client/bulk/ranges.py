"""Iterates over a range of keys with their values, one page after the other."""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Final, Generic

from msgspec.json import Decoder

from dynamo.client.answers import expect_status
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.codecs import T
from dynamo.client.errors import BadAnswer, unconfirmed_absence
from dynamo.client.indexes import fetch_most_complete_page
from dynamo.client.misses import unconfirmed_miss_error
from dynamo.client.options import GetOptions, ReadOptions, options_declared_by, query_parameters_of
from dynamo.client.paths import Name, Option, bucket_path
from dynamo.client.requests import ClientRequest, KeyScope
from dynamo.client.usage_warnings import warn_of_partial
from dynamo.client.values import Found
from dynamo.core.bulk.bulk import KEYS_MAX, BulkResult, KeyItem, from_json
from dynamo.core.bulk.ranges import RangeResponseBody
from dynamo.errors import BadRequest, DynamoError

FIRST_PAGE_RESULTS: Final = 100
"""Pages then grow, so that a caller who stops early has not read much too far."""

_PAGE: Final = Decoder(RangeResponseBody)


@dataclass(frozen=True, slots=True)
class RangeCall(Generic[T]):
    """One call of `BucketClient.range`.

    Attributes:
        selection: the query parameters that select the keys and their order.
        decode: turns the result of a key that was read into the caller's result.
        read: reads a single key.
        needs_primary: whether to fail if only a group's stand-ins respond, instead of warning.
    """

    requests: BucketRequestSender
    selection: list[Option]
    scope: KeyScope
    options: ReadOptions
    allow_partial: bool
    decode: Callable[[BulkResult], Found[T]]
    read: Callable[[Name, GetOptions], Awaitable[Found[T]]]
    needs_primary: bool = False

    async def entries(self, limit: int | None) -> AsyncIterator[tuple[str, Found[T]]]:
        """Yield the first `limit` keys, or all, with their results."""
        options = self.options
        parameters = [*self.selection, *query_parameters_of(options, ReadOptions)]
        if options.get("session") is not None or options.get("request_id") is not None:
            raise BadRequest("session and request_id are supported only for single-key requests")
        if limit is not None and (type(limit) is not int or limit < 0):
            raise BadRequest(f"limit must be a non-negative integer, got {limit!r:.80}")
        size = limit or FIRST_PAGE_RESULTS
        continuation = None
        while limit != 0:
            size = min(size, limit or KEYS_MAX, KEYS_MAX)
            page = await fetch_most_complete_page(
                self.requests.client_parts,
                self._fetch,
                [*parameters, ("max_results", size), ("continuation", continuation)],
                options.get("timeout_s"),
                is_partial=lambda page: page.partial,
                allow_partial=self.allow_partial,
            )
            if page.partial and self.needs_primary:
                raise unconfirmed_absence("all keys of the group")
            if page.partial:
                warn_of_partial("range")
            for result in page.results:
                name = KeyItem(result.key, result.key_base64).name()
                if (found := await self._decode_or_reread(name, result)) is not None:
                    yield name.decode("utf-8", "surrogateescape"), found
                    limit = limit and limit - 1
            if (continuation := page.continuation) is None:
                return
            # If large values have ended the page early, the node has read more than it returned.
            size = 2 * len(page.results) or size

    async def _fetch(self, parameters: list[Option], timeout_s: float | None) -> RangeResponseBody:
        path = f"{bucket_path(self.requests.bucket)}/bulk/range"
        request = ClientRequest(method="GET", path=path, options=parameters, scope=self.scope)
        answer = await self.requests.client_parts.exchange(request, timeout_s)
        expect_status(answer, 200, read=True)
        try:
            return from_json(answer.body, _PAGE)
        except ValueError as error:
            raise BadAnswer(f"invalid range response: {error}", definite=True) from None

    async def _decode_or_reread(self, name: bytes, result: BulkResult) -> Found[T] | None:
        """A key's result; None if it no longer exists, or is left out of a partial range."""
        if result.error is None:
            return self.decode(result)
        try:
            # A single read is routed by its key, so it may reach replicas that the node could not.
            found = await self.read(name, options_declared_by(self.options, GetOptions))
            if not (found or found.reached_primary):
                raise unconfirmed_miss_error()
        except DynamoError as error:
            if not (self.allow_partial and result.status == 503):
                error.add_note(f"while reading the key {name!r:.200} of a range")
                raise
            warn_of_partial("range")
            return None
        return found or None

"""A bucket's listings, queries, properties and reports."""

from collections.abc import AsyncIterator, Mapping
from typing import Unpack

from dynamo.client.answers import (
    Json,
    JsonObject,
    expect_status,
    parse_json_object,
)
from dynamo.client.bucket_requests import LISTING_S, BucketRequestSender
from dynamo.client.errors import BadAnswer, Denied
from dynamo.client.indexes import IndexQuery, Page, Term
from dynamo.client.options import ReadOptions
from dynamo.client.paths import Name, Quorum, bucket_path, key_report_path, name_bytes
from dynamo.client.properties import put_properties
from dynamo.client.requests import ClientRequest, scope_of
from dynamo.client.usage_warnings import (
    warn_of_partial,
    why_no_siblings,
)
from dynamo.core.buckets.property_rules import CONFLICT_POLICY
from dynamo.errors import DynamoError

CHECK_S = 1.0
"""The time limit of a read of the properties that a write does not depend on."""


class BucketAdmin:
    """Base of `BucketClient`: listings, queries and properties."""

    def __init__(self, requests: BucketRequestSender) -> None:
        self._requests = requests
        self._client_parts = requests.client_parts
        self._path = bucket_path(requests.bucket)

    async def list_keys(
        self,
        *,
        prefix: Name | None = None,
        group: Name | None = None,
        reverse: bool = False,
        timeout_s: float = LISTING_S,
        sloppy_quorum: bool | None = None,
        allow_partial: bool = False,
    ) -> AsyncIterator[str]:
        """Iterate over the keys that start with `prefix`, or scan the whole bucket for all keys.

        With `reverse`, the keys are in descending order. `group` is as in `range`.

        If keys could be missing, this raises an exception. With `allow_partial`, it issues a
        `PartialResultWarning` instead, and also asks stand-ins unless `sloppy_quorum` is false.
        """
        start = None if prefix is None else name_bytes(prefix)
        scope = scope_of(self._requests.bucket, group, prefix)
        options = ("sloppy_quorum", sloppy_quorum), ("prefix", start), ("reverse", reverse or None)
        async for key in self._client_parts.stream_listing(
            self._path,
            "keys",
            timeout_s,
            *options,
            ("group", scope.group),
            allow_partial=allow_partial,
            scope=scope,
        ):
            yield key

    async def count_keys(
        self,
        *,
        prefix: Name | None = None,
        group: Name | None = None,
        timeout_s: float = LISTING_S,
        allow_partial: bool = False,
    ) -> int:
        """Return the number of keys that `list_keys` would yield. This scans all of them."""
        start = None if prefix is None else name_bytes(prefix)
        scope = scope_of(self._requests.bucket, group, prefix)
        options = (
            ("prefix", start),
            ("group", scope.group),
            ("allow_partial", allow_partial or None),
        )
        request = ClientRequest(
            method="GET", path=f"{self._path}/count", options=options, scope=scope
        )
        document = parse_json_object(await self._client_parts.exchange(request, timeout_s))
        if not isinstance(count := document.get("count"), int):
            raise BadAnswer("key count response is missing 'count'", definite=True)
        if document.get("partial"):
            warn_of_partial("count")
        return count

    async def flush(self, *, timeout_s: float | None = None) -> None:
        """Delete all keys, in every region that replicates the bucket. The properties are kept."""
        request = ClientRequest(method="POST", path=f"{self._path}/flush")
        shared = self._client_parts
        await shared.loads.invalidate_bucket(self._requests.bucket, timeout_s or shared.timeout_s)
        expect_status(await shared.exchange(request, timeout_s), 204, read=False)

    def query(
        self,
        field: str,
        first: Term,
        last: Term | None = None,
        *,
        group: Name | None = None,
        reverse: bool = False,
        r: Quorum | None = None,
        allow_partial: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncIterator[str]:
        """Iterate over the keys that match a secondary index query.

        Results are sorted by term and then by key, and a key appears once for each matching term.

        Args:
            field: The index field, such as `user_bin`. The field `$key` indexes the keys
                themselves.
            first: The term to match, or the start of a range.
            last: The inclusive end of the range, or None to match only `first`.
            group: Match only the keys of this group, as in `range`.
            reverse: Whether the results descend from `last` to `first`.
            r: The number of primaries that must respond for each ring partition.
            allow_partial: Whether to issue a `PartialResultWarning` instead of raising an
                exception if keys could be missing.
            timeout_s: The time limit for each page of results.
        """
        query = IndexQuery(
            self._requests,
            field,
            first,
            last,
            group=group,
            reverse=reverse,
            r=r,
            allow_partial=allow_partial,
        )
        return query.keys(timeout_s)

    async def query_page(
        self,
        field: str,
        first: Term,
        last: Term | None = None,
        *,
        size: int = 100,
        continuation: str | None = None,
        group: Name | None = None,
        reverse: bool = False,
        r: Quorum | None = None,
        allow_partial: bool = False,
        timeout_s: float | None = None,
    ) -> Page:
        """Return up to `size` results of `query`.

        To get the next page, repeat the call with the result's `continuation`. With
        `allow_partial` or within a group, check `is_partial` on each page; no warning is issued.
        """
        query = IndexQuery(
            self._requests,
            field,
            first,
            last,
            group=group,
            reverse=reverse,
            r=r,
            allow_partial=allow_partial,
        )
        return await query.page(size, continuation, timeout_s)

    async def properties(self, *, timeout_s: float | None = None) -> JsonObject:
        """Return the bucket's properties."""
        request = ClientRequest(method="GET", path=f"{self._path}/props")
        properties = parse_json_object(await self._client_parts.exchange(request, timeout_s)).get(
            "props"
        )
        if not isinstance(properties, dict):
            raise BadAnswer("bucket properties response is missing 'props'", definite=True)
        return properties

    async def set_properties(
        self, changes: Mapping[str, Json], *, allow_unknown: bool = False
    ) -> None:
        """Change the given properties, and keep the others.

        `changes` may have a `{"props": ...}` wrapper. A property that would have no effect is
        refused. So is an unknown one, unless its name begins with `x_` or `allow_unknown` is true.
        """
        path = f"{self._path}/props"
        await put_properties(self._client_parts, path, changes, allow_unknown=allow_unknown)

    async def reset_properties(self) -> None:
        """Reset the bucket to the properties of its type."""
        request = ClientRequest(method="DELETE", path=f"{self._path}/props", is_idempotent=True)
        expect_status(await self._client_parts.exchange(request), 204, read=False)

    async def locate(self, key: Name) -> JsonObject:
        """Return the partition of `key`, and the nodes that store it."""
        return await self._get_report("locate", key)

    async def local(self, key: Name) -> JsonObject:
        """Return the responding node's own copy of `key`."""
        return await self._get_report("local", key)

    async def clocks(self, key: Name, **options: Unpack[ReadOptions]) -> JsonObject:
        """Read `key`, and return its vector clock and the dots of its siblings."""
        full_key = self._requests.key(key)
        request = ClientRequest(method="GET", path=key_report_path("clocks", full_key))
        answer = await self._requests.send_request(full_key, request, options, ReadOptions)
        return parse_json_object(answer)

    async def _get_report(self, report: str, key: Name) -> JsonObject:
        path = key_report_path(report, self._requests.key(key))
        return parse_json_object(
            await self._client_parts.exchange(ClientRequest(method="GET", path=path))
        )

    async def _has_siblings_policy(self, timeout_s: float | None) -> bool:
        """Whether `allow_mult` is in effect; False if the user may not read the properties."""
        properties = await self._properties_if_permitted(timeout_s)
        return bool(properties.get("allow_mult")) and why_no_siblings(properties) is None

    async def _properties_if_permitted(self, timeout_s: float | None) -> JsonObject:
        try:
            return await self.properties(timeout_s=timeout_s)
        except Denied:
            return {}

    async def _conflict_properties(self, timeout_s: float) -> JsonObject:
        """The properties that decide on siblings, even if the user may not read any others."""
        try:
            return await self.properties(timeout_s=timeout_s)
        except Denied:
            request = ClientRequest(method="GET", path=f"{self._path}/retries")
            support = parse_json_object(await self._client_parts.exchange(request, timeout_s))
        policy = support.get(CONFLICT_POLICY)
        return support | {
            "allow_mult": policy == "siblings",
            "last_write_wins": policy == "last_write_wins",
        }

    async def _is_consistent(self) -> bool:
        """Whether the bucket is `consistent`; False if its properties cannot be read in time."""
        try:
            return (await self.properties(timeout_s=CHECK_S)).get("consistent") is True
        except DynamoError:
            return False

"""Buckets and bucket types: their properties, and lists of what they hold."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Final

from dynamo.core.buckets.ignored_properties import ignored_property_errors
from dynamo.core.buckets.merging_databases import merging_warning
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.buckets.property_registry import type_creation_refusal
from dynamo.core.buckets.property_settings import SLOTS_TYPE
from dynamo.core.buckets.quorum_checks import quorum_warnings
from dynamo.core.ids import Bucket, NodeId, encode_bucket
from dynamo.core.queries.query import Completeness, RangeQuery, prefix_query
from dynamo.core.reports.wording import list_nodes
from dynamo.core.support.warning_codes import WarningCode
from dynamo.core.values import Conflicts
from dynamo.errors import DynamoError
from dynamo.node.node import Node

_SHOW_SIBLINGS: Final = (Conflicts.SIBLINGS, Conflicts.CAUSAL)
_EMPTY_CHECK_S_MAX: Final = 1.0


class BucketService:
    """Requests about buckets. A bucket with an empty name stands for its type.

    The methods that list or count keys fail if the result could be incomplete, unless they are
    given a `Completeness`.

    Attributes:
        properties: returns the properties of a bucket, which must be usable.
        types: lists, creates and activates bucket types.
        type_remover: removes them.
    """

    def __init__(self, node: Node) -> None:
        self.properties = node.properties.require_properties
        self.types = node.bucket_types
        self.type_remover = node.type_remover
        self._registry = node.properties
        self._modes = node.modes
        self._changes = node.bucket_properties
        self._key_lister = node.key_lister
        self._find_empty = node.hooks.find_empty
        self._flusher = node.flusher
        self._counter = node.key_counter
        self._view = node.view
        self._traffic = node.traffic
        self._regions = node.view.regions

    def is_type_active(self, bucket: Bucket) -> bool:
        """Whether the type of a bucket is active."""
        return bucket.bucket_type != SLOTS_TYPE and self._registry.properties_of(bucket) is not None

    async def create_type(
        self, name: bytes, given: Mapping[str, object], *, allow_unknown: bool = False
    ) -> None:
        """Create a type, unless a property would have no effect. See `BucketTypeManager.create`."""
        reasons = ignored_property_errors(
            Bucket(name, b""), given, self.types.defaults, allow_unknown=allow_unknown
        )
        if reasons:
            raise type_creation_refusal(name, reasons)
        await self.types.create(name, given)

    async def change_properties(
        self,
        bucket: Bucket,
        changes: Mapping[str, object],
        warnings: list[str] | None = None,
        *,
        allow_unknown: bool = False,
    ) -> Mapping[str, object]:
        """Change a bucket's properties. Returns the reason for each property that is refused.

        If any is refused, none is changed. Warnings are appended to `warnings`.
        """
        reasons = self._registry.validate_changes(bucket, changes)
        if current := self._registry.properties_of(bucket):
            ignored = ignored_property_errors(
                bucket, changes, current.reported, allow_unknown=allow_unknown
            )
            reasons = ignored | reasons
        if not reasons:
            before = self.properties(*bucket).conflicts
            ordered = list(self._modes.ordered)
            _warn_of_unconfirmed(await self._changes.change(bucket, changes), warnings)
            self._warn_if_merging(ordered, warnings)
            await self._warn_if_siblings_are_hidden(bucket, before, warnings)
        return reasons

    def quorum_warnings(self, bucket: Bucket, before: Mapping[str, object]) -> tuple[str, ...]:
        """A warning for each unattainable value that a bucket did not have `before` a change."""
        nodes = len(self._view.placement.staying_members)
        found = quorum_warnings(before, self.properties(*bucket).everything, nodes)
        return tuple(f"{WarningCode.UNATTAINABLE_QUORUM}: {warning}" for warning in found)

    async def reset_properties(self, bucket: Bucket, warnings: list[str] | None = None) -> None:
        """Give a bucket the properties of its type again."""
        before = self.properties(*bucket).conflicts
        ordered = list(self._modes.ordered)
        _warn_of_unconfirmed(await self._changes.reset(bucket), warnings)
        self._warn_if_merging(ordered, warnings)
        await self._warn_if_siblings_are_hidden(bucket, before, warnings)

    def _warn_if_merging(
        self, ordered_before: list[tuple[bytes, bytes]], warnings: list[str] | None
    ) -> None:
        merging = [name[1] for name in ordered_before if name not in self._modes.ordered]
        if merging and warnings is not None:
            warnings.append(merging_warning(merging))

    async def _warn_if_siblings_are_hidden(
        self, bucket: Bucket, before: Conflicts, warnings: list[str] | None
    ) -> None:
        after = self.properties(*bucket)
        if warnings is None or before not in _SHOW_SIBLINGS or after.conflicts in _SHOW_SIBLINGS:
            return
        empty = set[Bucket]()
        with suppress(TimeoutError, DynamoError):  # if the check fails, warn anyway
            async with asyncio.timeout(_EMPTY_CHECK_S_MAX):
                empty = await self._find_empty({bucket})
        if not empty:
            warnings.append(
                f"{WarningCode.HIDDEN_SIBLINGS}: reads now show only one value of each key, and the"
                " next write discards its siblings (to resolve them first, restore the previous"
                " policy)"
            )

    async def flush(self, bucket: Bucket) -> None:
        """Remove all keys of a bucket; for errors see `Flusher.flush`."""
        self.properties(*bucket)
        await self._flusher.flush([bucket])

    async def count_keys(
        self,
        bucket: Bucket,
        timeout_s: float,
        completeness: Completeness | None = None,
        *,
        prefix: bytes | None = None,
        group: bytes | None = None,
    ) -> int:
        """The number of keys of a bucket, or of those with a prefix or in a group.

        For a whole bucket, `timeout_s` applies to each page.
        """
        if prefix or group is not None:
            pages = self.list_keys(bucket, timeout_s, NO_OPTIONS, prefix, completeness, group=group)
            return sum([len(page) async for page in pages])
        self._regions.check_bucket_is_served(encode_bucket(bucket))
        self._traffic.record_listing(bucket)
        return await self._counter.count(bucket, self.properties(*bucket), timeout_s, completeness)

    def list_keys(
        self,
        bucket: Bucket,
        timeout_s: float,
        options: RequestOptions = NO_OPTIONS,
        prefix: bytes | None = None,
        completeness: Completeness | None = None,
        *,
        reverse: bool = False,
        within: RangeQuery | None = None,
        group: bytes | None = None,
    ) -> AsyncIterator[list[bytes]]:
        """The keys of a bucket in pages: all, those that begin with a prefix, or those of a range.

        With `reverse`, they are found by a query, in descending order. With `group`, only the
        keys of that group match.

        Raises:
            BadRequest: the bucket's name is too long, or `group` is invalid. This call raises it,
                before any page is requested.
        """
        properties = self.properties(*bucket)
        self._regions.check_bucket_is_served(encode_bucket(bucket))
        quorum = properties.read_quorum(options)
        self._traffic.record_listing(bucket)
        query = within or prefix_query(bucket, prefix or b"")
        query = query.in_group(properties.group_separator, group)
        if reverse:
            return self._key_lister.find_rows(
                query._replace(reverse=True),
                quorum,
                properties.conflicts,
                timeout_s=timeout_s,
                completeness=completeness,
            )
        return self._key_lister.list_keys(
            bucket,
            quorum,
            properties.conflicts,
            timeout_s=timeout_s,
            prefix=prefix,
            within=query if query.group else within,
            completeness=completeness,
        )

    def list_buckets(
        self, bucket_type: bytes, timeout_s: float, completeness: Completeness | None = None
    ) -> AsyncIterator[list[bytes]]:
        """The buckets of a type that have keys, in pages."""
        properties = self.properties(bucket_type, b"")
        quorum = properties.read_quorum()
        self._traffic.record_listing(Bucket(bucket_type, b""))
        return self._key_lister.list_buckets(
            bucket_type,
            quorum,
            properties.conflicts,
            timeout_s=timeout_s,
            completeness=completeness,
        )


def _warn_of_unconfirmed(nodes: list[NodeId], warnings: list[str] | None) -> None:
    if nodes and warnings is not None:
        warnings.append(
            f"{WarningCode.UNCONFIRMED_CHANGE}: {list_nodes(nodes)} did not confirm the change,"
            " and may use the previous properties until shortly after reconnecting"
        )

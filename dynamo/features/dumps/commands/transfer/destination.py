"""Checks entries against the limits of the target bucket before they are written."""

import time
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from dynamo.client.errors import Denied
from dynamo.client.usage_warnings import KEEP_SIBLINGS, why_no_siblings
from dynamo.core.expiry.ttl import TTL_S_MAX, lifetime_of
from dynamo.core.values import value_bytes
from dynamo.errors import BadRequest
from dynamo.features.dumps.commands.transfer import redis_values
from dynamo.features.dumps.commands.transfer.collection_spool import SpooledCollection
from dynamo.features.dumps.commands.transfer.instants import format_timestamp
from dynamo.features.dumps.commands.transfer.lines import BadLine
from dynamo.features.dumps.commands.transfer.records import ImportedValue, ImportEntry
from dynamo.features.dumps.commands.transfer.requests import TransferClient

_DATATYPE: Final = "application/riak_"


class ImportDestination:
    """The bucket that an import writes to, with its properties and limits.

    Attributes:
        is_redis: values are stored as Redis keys, not as plain objects.
        ttl_s: the bucket's default TTL; 0 if it has none, or if that cannot be read.
    """

    def __init__(self, requests: TransferClient, *, as_objects: bool) -> None:
        """Fetch the bucket's properties and limits.

        With `as_objects`, a Redis database is treated as an ordinary bucket.

        Raises:
            BadRequest: nothing can be imported into the bucket.
        """
        try:
            properties = requests.objects.properties()
        except Denied as error:
            if error.status != 403:
                raise
            properties = {}
            why = f"the bucket's properties cannot be read ({error})"
        else:
            why = (
                f"the bucket has {why_no_siblings(properties)}, and would keep only one."
                f" {KEEP_SIBLINGS}"
            )
        if properties.get("datatype"):
            raise BadRequest(
                "cannot import into a bucket of data types; use `dynamo dump` and `dynamo restore`"
            )
        self._why_no_siblings = why if why_no_siblings(properties) else None
        self._limits = requests.read_limits()
        self.is_redis = self._limits.is_redis_database and not as_objects
        self.ttl_s = 0 if self.is_redis else lifetime_of(properties).ttl_s

    def validate_entries(self, entries: Iterable[ImportEntry]) -> Iterator[ImportEntry]:
        """Validate each entry against the bucket's limits, and convert it for Redis if needed.

        Raises:
            BadLine: the bucket cannot store an entry in full, or its clients could not read it.
        """
        for entry in entries:
            try:
                if len(entry.siblings) > 1:
                    self._check_siblings(entry.siblings)
                for position, sibling in enumerate(entry.siblings):
                    if not sibling.value.deleted:
                        entry.siblings[position] = self._validate_value(
                            sibling, is_only_sibling=len(entry.siblings) == 1
                        )
            except BadRequest as error:
                raise BadLine(entry.line, error) from None
            yield entry

    def _check_siblings(self, siblings: list[ImportedValue]) -> None:
        if self._why_no_siblings:
            raise BadRequest(f"the key has siblings, but {self._why_no_siblings}")
        if (count := len(siblings)) > (most := self._limits.siblings_max):
            raise BadRequest(f"the key has {count} siblings, which exceeds siblings_max ({most})")
        size_bytes = sum(value_bytes(sibling.value) for sibling in siblings)
        if size_bytes > (most := self._limits.siblings_bytes_max):
            raise BadRequest(
                f"the key's siblings total {size_bytes} bytes, which exceeds siblings_bytes_max"
                f" ({most})"
            )

    def _validate_value(self, sibling: ImportedValue, *, is_only_sibling: bool) -> ImportedValue:
        """Check one value against the bucket's limits, and return it in the form to store."""
        value = sibling.value
        at_s = sibling.expires_at_s
        limits = self._limits
        is_redis = self.is_redis and not sibling.is_object
        is_collection = value.content_type in redis_values.COLLECTIONS
        if value.content_type.startswith(_DATATYPE) and not (is_redis and is_collection):
            raise BadRequest(
                "hashes, sets, sorted sets and lists can only be imported into a Redis database,"
                " and other data types cannot be imported; use `dynamo dump` and `dynamo restore`"
            )
        if is_redis:
            if not is_only_sibling:
                raise BadRequest(
                    "a Redis key cannot have siblings; keep only one, or pass --objects"
                )
            sibling, size_bytes = self._convert_for_redis(sibling, is_collection=is_collection)
        else:
            size_bytes = value_bytes(value)
            if at_s is not None and at_s - time.time() > TTL_S_MAX:
                raise BadRequest(
                    f"expires_at is {format_timestamp(at_s)}, but must be within ten years; use"
                    " never to disable expiry"
                )
        if size_bytes > limits.object_bytes_max:
            raise BadRequest(
                f"the value is {size_bytes} bytes, which exceeds object_bytes_max"
                f" ({limits.object_bytes_max})"
            )
        return sibling

    def _convert_for_redis(
        self, sibling: ImportedValue, *, is_collection: bool
    ) -> tuple[ImportedValue, int]:
        """Convert a value to a Redis key. Also returns the size that `object_bytes_max` limits."""
        limits = self._limits
        held = redis_values.as_redis_value(sibling.value)
        sibling = replace(sibling, redis=held)
        size_bytes = redis_values.stored_bytes_max(held)
        is_too_large = size_bytes > limits.object_bytes_max
        has_chunks = limits.allows_large_collections
        if is_collection and is_too_large and has_chunks and sibling.large is None:
            sibling = replace(sibling, large=SpooledCollection(held))
        if sibling.large is not None:
            size_bytes = sibling.large.member_bytes_max
            if not has_chunks or sibling.large.count > limits.members_max:
                raise BadRequest(
                    "cannot import this multi-part collection: keys in this bucket cannot have"
                    f" {limits.why_too_many_members}"
                )
        return sibling, size_bytes

"""Decides whether the writes to a bucket can be retried (`core/retries/`)."""

from msgspec import Struct

from dynamo.api.buckets import BucketService
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import Bucket
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.ledger import retry_window_ms
from dynamo.node.node import Node


class RetrySupport(Struct, frozen=True):
    """What a client needs to know before the first attempt of a write."""

    supported: bool
    consistent: bool
    conflict_policy: str
    time_ms: int
    window_ms: int


class RetryService:
    """Reports which buckets honour idempotency keys. Its methods raise `UnknownBucketType`."""

    def __init__(self, node: Node, buckets: BucketService) -> None:
        self._node = node
        self._properties = buckets.properties

    def support(self, bucket: Bucket) -> RetrySupport:
        """Describe a bucket's support for retries."""
        properties = self._properties(*bucket)
        return RetrySupport(
            supported=not self.why_unsupported(bucket),
            consistent=properties.consistent,
            conflict_policy=properties.conflict_policy,
            time_ms=self._node.cluster_ms(),
            window_ms=retry_window_ms(self._node.cluster.stragglers_s_max),
        )

    def was_never_valid(self, attempt: Attempt) -> bool:
        """Whether an idempotency key has been outside the retry window since the cluster began."""
        node = self._node
        placement = self._node.view.ring.placement
        margin_ms = 2 * retry_window_ms(node.cluster.stragglers_s_max)  # allows for clock skew
        founded_ms = (
            placement.born_ms if placement and placement.born_ms <= node.cluster_ms() else 0
        )
        return not founded_ms - margin_ms <= attempt.time_ms <= node.cluster_ms() + margin_ms

    def why_unsupported(self, bucket: Bucket) -> str:
        """The reason why a bucket's writes cannot be retried, or an empty string if they can."""
        properties = self._properties(*bucket)
        if properties.consistent:
            return ""
        # Deletes in the following buckets are data type updates, which cannot be cancelled.
        if properties.datatype or bucket.bucket_type == REDIS_TYPE:
            return "writes to data types and Redis databases cannot be retried"
        return ""

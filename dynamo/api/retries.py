"""Decides whether the writes to a bucket can be retried (`core/retries/`)."""

from typing import Final

from msgspec import Struct

from dynamo.api.buckets import BucketService
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.operations import IdentifiedUpdate
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.ledger import retry_window_ms
from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.node import Node
from dynamo.node.requests.scope import RequestScope

_CLAIMS_BUCKET: Final = b"bulk-writes"
_CLAIM_READ: Final = ReadQuorum(n=3, r=1, pr=0, sloppy=True)
_CLAIM_WRITE: Final = WriteQuorum(n=3, w=1, dw=0, pw=0, sloppy=True)
_CLAIM_SHARE_OF_TIMEOUT: Final = 0.25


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

    async def claim_bulk_write(self, attempt: Attempt, timeout_s: float) -> None:
        """Raise an error that is not `definite` if another copy of a bulk write may have begun.

        A bulk write has no single coordinator. So it first sends an empty update, which stores
        nothing, to a key that is named after its idempotency key. That key's coordinator recognizes
        a copy (`resent_updates.py`). If it does not respond, the write goes ahead.
        """
        request = self._node.coordinator.update(
            Key(DEFAULT_BUCKET_TYPE, _CLAIMS_BUCKET, attempt.key),
            IdentifiedUpdate((), attempt=attempt),
            _CLAIM_READ,
            _CLAIM_WRITE,
            RequestScope(_CLAIM_SHARE_OF_TIMEOUT * timeout_s),
            needs_first_primary=True,
        )
        request.is_counted = False
        try:
            await request
        except DynamoError as error:
            if not (error.definite or isinstance(error, DeadlineExceeded)):
                raise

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

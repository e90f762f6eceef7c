"""Applies each write with an idempotency key once, and says which ones can be retried."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, TypeVar

from msgspec import Struct

from dynamo.api.buckets import BucketService
from dynamo.api.client_source import current_client
from dynamo.api.fairness.waits import require_write_is_wanted_after_read
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import Bucket, Key
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.ledger import retry_window_ms
from dynamo.errors import DynamoError, OutcomeUnknown
from dynamo.node.node import Node
from dynamo.node.requests.scope import RequestScope

_CLAIM_SHARE_OF_TIMEOUT: Final = 0.5

_T = TypeVar("_T")


def supports_retries(bucket_type: bytes, properties: Properties) -> bool:
    """Whether a later attempt of a put or delete can cancel or replay an earlier one.

    Deletes of data types and Redis keys are updates, which cannot be cancelled.
    """
    return properties.consistent or not (properties.datatype or bucket_type == REDIS_TYPE)


async def write_once(
    node: Node,
    key: Key,
    attempt: Attempt | None,
    scope: RequestScope,
    write: Callable[[RequestScope], Awaitable[_T]],
    find_result: Callable[[RequestScope], Awaitable[_T | None]] | None = None,
) -> _T:
    """Call `write`, unless another copy of its attempt may have begun. For keys without a ledger.

    For a copy, `find_result` may show that the write has been stored. Both get the remaining scope.

    Raises:
        OutcomeUnknown: the request is a copy, and the result of the first one is not known.
    """
    if attempt is None:
        return await write(scope)
    node.coordinator.late_attempts.check_flushes(Bucket(*key[:2]), attempt)
    began_s = node.ctx.clock_s()
    scope = scope.with_grace_started(node.stopwatch_s())
    release = await node.write_claims.claim(
        node.coordinator.encode_key(key), attempt, _CLAIM_SHARE_OF_TIMEOUT * scope.timeout_s
    )
    waited_s = node.ctx.clock_s() - began_s
    scope = scope.with_timeout(max(scope.timeout_s - waited_s, 0.0))
    if release is None:
        with suppress(DynamoError):  # a definite error would deny the first copy's effect
            if find_result is not None and (result := await find_result(scope)) is not None:
                return result
        raise OutcomeUnknown(
            "an earlier copy of this request may have been applied; read the data to find out"
        )
    try:
        if (client := current_client()) is not None:
            require_write_is_wanted_after_read(client, waited_s)
        return await write(scope)
    except DynamoError as error:
        if error.definite:
            release()
        raise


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
            supported=supports_retries(bucket.bucket_type, properties),
            consistent=properties.consistent,
            conflict_policy=properties.conflict_policy,
            time_ms=self._node.cluster_ms(),
            window_ms=retry_window_ms(self._node.cluster.stragglers_s_max),
        )

    def write_in_bulk_once(
        self,
        bucket: Bucket,
        attempt: Attempt | None,
        timeout_s: float,
        write: Callable[[float], Awaitable[_T]],
    ) -> Awaitable[_T]:
        """`write_once` for several keys. `write` gets the remaining time."""
        key = Key(*bucket, attempt.key if attempt else b"")
        scope = RequestScope(timeout_s)
        return write_once(self._node, key, attempt, scope, lambda left: write(left.timeout_s))

    def was_never_valid(self, attempt: Attempt) -> bool:
        """Whether an idempotency key has been outside the retry window since the cluster began."""
        node = self._node
        placement = self._node.view.ring.placement
        margin_ms = 2 * retry_window_ms(node.cluster.stragglers_s_max)  # allows for clock skew
        founded_ms = (
            placement.born_ms if placement and placement.born_ms <= node.cluster_ms() else 0
        )
        return not founded_ms - margin_ms <= attempt.time_ms <= node.cluster_ms() + margin_ms

"""Applies each write with an idempotency key once, and says which ones can be retried."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, TypeVar

from msgspec import Struct

from dynamo.api.buckets import BucketService
from dynamo.api.client_source import current_client
from dynamo.api.fairness.waits import is_overwrite_wanted_after_read
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import Bucket, Key
from dynamo.core.objects.late_writes import client_may_have_left, require_no_later_write
from dynamo.core.quorums.quorum import ReadQuorum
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
    *,
    read: ReadQuorum | None,
) -> _T:
    """Call `write`, unless another copy of its attempt may have begun. For keys without a ledger.

    For a copy, `find_result` may show that the write has been stored. Both get the remaining scope.
    A slow claim is a delay like any other, so the rules in `core/objects/late_writes.py` apply.
    They need the key's `read` quorum, which a bulk write lacks.

    Raises:
        OutcomeUnknown: the request is a copy, and the result of the first one is not known.
    """
    if attempt is None:
        return await write(scope)
    node.coordinator.late_attempts.check_flushes(Bucket(*key[:2]), attempt)
    began_s, arrived_ms = node.ctx.clock_s(), node.cluster_ms()
    deadline_s = began_s + scope.timeout_s
    scope = scope.with_grace_started(node.stopwatch_s())
    release = await node.write_claims.claim(
        node.coordinator.encode_key(key), attempt, _CLAIM_SHARE_OF_TIMEOUT * scope.timeout_s
    )
    waited_s = node.ctx.clock_s() - began_s
    scope = scope.with_timeout(scope.timeout_s - waited_s)
    if release is None:
        with suppress(DynamoError):  # a definite error would deny the first copy's effect
            if find_result is not None and (result := await find_result(scope)) is not None:
                return result
        raise OutcomeUnknown(
            "an earlier copy of this request may have been applied; read the data to find out"
        )
    try:
        client = current_client()
        if client is not None and not is_overwrite_wanted_after_read(client, waited_s):
            if read is None:
                raise client_may_have_left()
            require_no_later_write(await node.coordinator.get(key, read, scope), arrived_ms)
        return await write(scope.with_timeout(deadline_s - node.ctx.clock_s()))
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
        return write_once(
            self._node, key, attempt, scope, lambda left: write(left.timeout_s), read=None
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

"""Rejects an attempt of a retryable write if the record of that write may have been discarded.

The record is part of the key's state (`core/retries/`), so it is lost when the key is collected or
its bucket is flushed. Collection takes longer than an idempotency key is valid. Flushes carry no
time, so each node uses the time at which it learned of the flush, or else its own start. Neither is
earlier than the flush. Both are measured by the monotonic clock, which clock skew does not affect.

A write that learns of a flush while it runs is rejected by `node/requests/flush_retry.py`.
"""

from dynamo.core.cluster.gossip_records import GENERATION, GossipRecord
from dynamo.core.ids import Bucket, encode_bucket
from dynamo.core.retries.attempts import Attempt, RecordedAttempt
from dynamo.core.retries.ledger import retry_window_ms
from dynamo.errors import AttemptRejected, OutcomeUnknown
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.key_request import AnyWriteRequest


class LateAttemptGuard:
    """Checks the idempotency keys that this node receives from clients."""

    def __init__(self, ctx: NodeContext, view: ClusterView, time: ClusterTime) -> None:
        self._stopwatch_s = ctx.stopwatch_s
        self._cluster_ms = time.now_ms
        self._window_ms = retry_window_ms(ctx.cluster.stragglers_s_max)
        self._generations = view.generations
        self._started_s = ctx.stopwatch_s()
        self._flushed_s: dict[bytes, float] = {}
        view.on_change.append(self._record_flush)

    def admit(
        self, request: AnyWriteRequest, attempt: Attempt | None, *, has_ledger: bool = False
    ) -> None:
        """`check` a write that has not begun, and prevent it from being repeated after a flush."""
        if attempt is not None:
            self.check(Bucket(*request.key[:2]), attempt, has_ledger=has_ledger)
            request.fails_after_flush = True

    def needs_record(self, attempt: Attempt) -> bool:
        """Whether a retry is so late that it is safe only as a `RecordedAttempt`."""
        is_retry = attempt.number > 1 and type(attempt) is not RecordedAttempt
        return is_retry and abs(attempt.time_ms - self._cluster_ms()) > self._window_ms

    def check(self, bucket: Bucket, attempt: Attempt, *, has_ledger: bool = False) -> None:
        """Raise `AttemptRejected` if the write may have taken effect and been forgotten.

        A ledger checks the retry window itself, because it may still have an older result.
        """
        if type(attempt) is not RecordedAttempt:
            if not has_ledger:
                attempt.require_within_window(self._cluster_ms(), self._window_ms)
            self.check_flushes(bucket, attempt)

    def check_flushes(self, bucket: Bucket, attempt: Attempt) -> None:
        """Raise `AttemptRejected` if the bucket may have been flushed since the write began.

        Raises:
            OutcomeUnknown: the key predates this node's start, so another node must decide. After a
                rejection, the client would repeat a write that may still be stored.
        """
        now_ms = self._cluster_ms()
        if (encoded := encode_bucket(bucket)) in self._generations.known:
            since_flush_s = self._stopwatch_s() - self._flushed_s.get(encoded, self._started_s)
            # Both times are rounded down, so their difference can be too large by a millisecond.
            if now_ms - attempt.time_ms - 1 > 1000 * since_flush_s:
                attempt.require_within_window(now_ms, self._window_ms)
                if encoded not in self._flushed_s:
                    raise OutcomeUnknown(
                        "this node started after the idempotency key was generated; retry the"
                        " write on another node"
                    )
                raise AttemptRejected("the idempotency key may predate the bucket's last flush")

    def _record_flush(self, record: GossipRecord) -> None:
        if record.name.startswith(GENERATION):
            self._flushed_s[record.name.removeprefix(GENERATION)] = self._stopwatch_s()

"""The steps that puts and deletes share: the read before a write, and conditional writes."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from msgspec import structs

from dynamo.api.client_source import current_client
from dynamo.api.conditions import (
    condition_for_key,
    make_replace_operation,
    options_for_condition,
    with_attempt,
)
from dynamo.api.fairness.waits import require_write_is_wanted_after_read
from dynamo.api.keys import KeyRequest, Work
from dynamo.api.objects.reads import ObjectReads
from dynamo.api.retries import supports_retries, write_once
from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.encoding.codec import encode_value
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.objects.views import ObjectView
from dynamo.core.objects.write_plan import (
    ClientWrite,
    PriorRead,
    PriorReadResult,
    WritePlan,
    plan_write,
    require_condition_holds,
    stored_copy,
)
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Keep, Value
from dynamo.core.versioning.conditions import (
    Condition,
)
from dynamo.errors import DeadlineExceeded
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates.request import AnyUpdateRequest

_T = TypeVar("_T")


class ObjectWrites(ObjectReads):
    """The base of `ObjectPuts` and `ObjectDeletes`."""

    async def require_condition(
        self, key: Key, condition: Condition, options: RequestOptions, scope: RequestScope
    ) -> float:
        """Read the key and check a write's condition. Returns the seconds left for the write.

        A front end calls this so that it need not receive a value that will be refused. The write
        checks its condition again.

        Raises:
            ConditionFailed: the condition does not hold.
            QuorumError: only stand-ins say that the key is absent, and its bucket has no siblings.
        """
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + scope.timeout_s
        properties = self._properties(*key[:2])
        options = options_for_condition(options, properties)
        view = (await self._read_before_write(key, options, scope)).view
        left_s = deadline_s - clock_s()
        if left_s <= 0:
            raise DeadlineExceeded(definite=True)
        require_condition_holds(condition_for_key(key, condition), view, properties)
        return left_s

    async def _write_once(
        self,
        write: ClientWrite,
        properties: Properties,
        scope: RequestScope,
        run: Callable[[ClientWrite, Properties, RequestScope], Work[_T]],
        result_from: Callable[[ClientWrite, ObjectView, Value], _T],
    ) -> _T:
        """Run a write with an idempotency key in an ordinary bucket.

        A copy succeeds if a write quorum still has its value, which `result_from` then receives.
        """
        key, attempt = write.key, write.attempt
        assert attempt is not None, "the caller has checked it"
        if not supports_retries(key.bucket_type, properties):
            write.attempt = None
        elif not write.is_late_retry:
            self._coordinator.late_attempts.check(Bucket(*key[:2]), attempt)

        async def find_result(left: RequestScope) -> _T | None:
            needed = properties.write_quorum(write.options).required_acks
            options = structs.replace(write.options, r=needed, pr=needed)
            seen = await self._read_before_write(key, options, left)
            own = stored_copy(write, attempt, seen.view) if seen.holders >= needed else None
            return None if own is None else result_from(write, seen.view, own)

        start = partial(run, write, properties)
        return await write_once(
            self._node, key, attempt, scope, start, find_result, read=properties.read_quorum()
        )

    def _is_late_retry(self, attempt: Attempt, properties: Properties) -> bool:
        return not properties.consistent and self._coordinator.late_attempts.needs_record(attempt)

    async def _read_and_plan(
        self, write: ClientWrite, properties: Properties, need: PriorRead, scope: RequestScope
    ) -> tuple[WritePlan, RequestScope]:
        """Read a write's key. Returns the plan for the write, and its remaining scope."""
        clock_s = asyncio.get_running_loop().time
        began_s = clock_s()
        scope = scope.with_grace_started(self._stopwatch_s())
        seen = await self._read_before_write(write.key, write.options, scope)
        read_s = clock_s() - began_s
        if read_s >= scope.timeout_s:
            raise DeadlineExceeded(definite=True)
        if (client := current_client()) is not None:
            require_write_is_wanted_after_read(client, read_s)
        is_conditional = need.checks_condition or (need.checks_date and not properties.consistent)
        if write.attempt is not None and is_conditional and not write.is_late_retry:
            self._coordinator.late_attempts.check(Bucket(*write.key[:2]), write.attempt)
        return plan_write(write, properties, need, seen), scope.with_timeout(
            scope.timeout_s - read_s
        )

    async def _read_before_write(
        self, key: Key, options: RequestOptions, scope: RequestScope
    ) -> PriorReadResult:
        def make_result(request: KeyRequest[Any]) -> PriorReadResult:
            return PriorReadResult(
                self.view_of_finished_read(request), request.majority_votes, request.holders
            )

        async def make_result_in_steps(request: KeyRequest[Any]) -> PriorReadResult:
            return PriorReadResult(
                await self.read_uncounted(request), request.majority_votes, request.holders
            )

        return await self.read(
            key, options, scope, make_result, make_result_in_steps, returns_value=False
        )

    def _make_replace_request(
        self,
        write: ClientWrite,
        value: Value,
        attempt: Attempt | None,
        properties: Properties,
        read: ReadQuorum,
        quorum: WriteQuorum,
        scope: RequestScope,
        keep: Keep | None = None,
    ) -> AnyUpdateRequest:
        """Make the update in which a key's coordinator checks a condition and writes `value`."""
        if not properties.allows_several_winners(write.options):
            self._node.view.regions.check_conditional_writes(encode_key(write.key))
        alias = None if attempt is None or properties.consistent else attempt.alias
        # A condition can hold on both sides of a partition, and by default both writes stay.
        is_causal = properties.conflicts is Conflicts.CAUSAL
        policy = Conflicts.SIBLINGS if is_causal else properties.conflicts
        if policy is Conflicts.SIBLINGS or properties.consistent:  # as in `Coordinator.put`
            value = self._node.time.with_corrected_time(value)
        encoded = encode_value(value, compress=properties.compression, policy=policy, alias=alias)
        operation = make_replace_operation(
            encoded,
            write.context,
            write.condition,
            properties,
            read,
            returns_state=write.return_object,
            keep=keep,
        )
        operation = with_attempt(operation, attempt, write.value, write.options)
        return self._object_requests.update(write.key, operation, read, quorum, scope, attempt)

    def _ttl_left_ms(self, at_ms: int | None) -> int | None:
        return None if at_ms is None else max(at_ms - self._cluster_ms(), 0)

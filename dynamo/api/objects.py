"""Reads, writes, touches and deletes of objects: quorums and TTLs, limits, conditions.

Arguments that all requests have:

    options      the parts of the quorum that the client chose; the bucket gives the others
    scope        the timeout, with any trace (`new_trace`) and session (`decode_session_token`)

A write takes an `attempt` if it is retryable. The caller checks that its bucket supports retries
(`retries.py`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from msgspec import structs

from dynamo.api.buckets import BucketService
from dynamo.api.client_source import current_client
from dynamo.api.conditions import condition_for_key, make_replace_operation, with_attempt
from dynamo.api.contexts import ContextBinder, context_for_key, is_context_of_other_key
from dynamo.api.expiry import expires_at_ms
from dynamo.api.fairness.waits import require_write_is_wanted_after_read
from dynamo.api.keys import KeyRequest, Work
from dynamo.api.large_reads import VALUE_BYTES, decode_view_in_steps
from dynamo.api.memory.budget import MemoryBudget
from dynamo.api.memory.gate import MemoryGate, group_of
from dynamo.api.memory.sizes import ValueSizes
from dynamo.api.rendered_datatypes import RENDERED_TYPES, may_be_redis_string, require_no_datatype
from dynamo.api.sent_back_entries import gets_default_ttl, read_options_for
from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.cluster.features import Feature
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.join import content_at_current_time, decoded_siblings_of
from dynamo.core.datatypes.members.queries import EVERY_MEMBER, MemberQuery
from dynamo.core.datatypes.operations import ReplaceObject, TouchObject
from dynamo.core.encoding.codec import decode_siblings, encode_value
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Bucket, Key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.touches import make_touch_marker
from dynamo.core.objects.views import ObjectView, object_view_of
from dynamo.core.quorums.replication import NORMAL_REPLICATION, Replication
from dynamo.core.retries.attempts import Attempt, RecordedAttempt
from dynamo.core.retries.cancellations import earlier_attempts, may_have_taken_effect
from dynamo.core.sizes import SLOW_PATH_BYTES_MIN
from dynamo.core.support.warning_codes import WarningCode
from dynamo.core.values import Value, value_bytes
from dynamo.core.versioning.conditions import (
    ALWAYS,
    ONLY_CREATES,
    Condition,
    find_mismatch,
    require_match,
)
from dynamo.core.versioning.siblings import Context
from dynamo.errors import (
    AttemptRejected,
    BadRequest,
    CodecError,
    DeadlineExceeded,
    DynamoError,
    ObjectTooLarge,
)
from dynamo.node.extensions.updates.coordinator import TouchResult
from dynamo.node.extensions.updates.object_requests import object_result
from dynamo.node.extensions.updates.request import AnyUpdateRequest
from dynamo.node.node import Node
from dynamo.node.requests.key_request import AnyWriteRequest
from dynamo.node.requests.scope import RequestScope as RequestScope
from dynamo.node.requests.tracing import Trace as Trace
from dynamo.node.requests.writes.delete import DeleteResult as DeleteResult

_T = TypeVar("_T")

NO_VALUE_FOUND: Final = (
    f"{WarningCode.NO_VALUE_FOUND}: some nodes did not respond, so a tombstone was stored in"
    " case they have a value"
)
"""The warning for a precautionary delete. Clients match on its code."""

REDUCED_DURABILITY: Final = (
    f"{WarningCode.REDUCED_DURABILITY}: the write met its w, but fewer than a majority of"
    " replicas have stored it (set dw to require more, or dw=1 to accept this)"
)
"""The warning for a write that has succeeded without the built-in `dw`."""


class PutResult(NamedTuple):
    """The result of a write.

    Attributes:
        view: the object after the write, if the client asked for that.
        left_ms: the time until the value expires; None if it does not.
    """

    view: ObjectView | None = None
    left_ms: int | None = None
    replication: Replication = NORMAL_REPLICATION


_STORED: Final = PutResult()


class ObjectService:
    """Requests for objects. Nothing happens until their results are awaited.

    All raise `UnknownBucketType`, `QuorumTooLarge`, and what `Coordinator` raises.
    """

    def __init__(self, node: Node, buckets: BucketService, memory: MemoryBudget) -> None:
        self._node = node
        self._counters = node.stats.counters
        self._cluster_ms = node.cluster_ms
        self._sure_ms = node.time.synchronised_now_ms
        self._coordinator = node.coordinator
        self._object_requests = node.object_requests
        self._properties = buckets.properties
        self._stopwatch_s = node.stopwatch_s
        self._bytes_max = node.config.object_bytes_max
        self._memory = memory
        self._sizes = ValueSizes(node.stores.objects.large)
        self._gate = MemoryGate(memory, self._sizes)
        node.coordinator.batcher.memory_gate = self._gate.run
        self._key_hash_for = ContextBinder(node).key_hash_to_bind

    @property
    def serializes_conditions(self) -> bool:
        """Whether the feature level lets one node decide all conditional writes of a key."""
        return self._node.view.level >= Feature.CONDITIONS_AT_ONE_NODE.level

    def expected_size_bytes(self, key: Key) -> int:
        """The probable size of a key's values; 0 unless they are known to be large."""
        sizes = self._sizes
        if not (sizes.stored.exist or sizes.seen):
            return 0
        try:
            return sizes.expected_bytes(key, self._coordinator.encode_key(key))
        except DynamoError:  # the request itself reports why the key cannot be served
            return 0

    def new_trace(self) -> Trace:
        """A record of what the replicas answer, from which a receipt is made."""
        return Trace(self._stopwatch_s, self._node.stragglers)

    def decode_session_token(self, tokens: str) -> SessionState:
        """Decode a client's session token, which lets it read its own writes.

        Raises:
            BadRequest: the token is malformed.
            LevelTooLow: the cluster is at feature level 1.
        """
        self._node.view.require_feature(Feature.SESSION_TOKENS)
        return SessionState.from_token(tokens)

    def get(
        self,
        key: Key,
        options: RequestOptions,
        scope: RequestScope,
        query: MemberQuery = EVERY_MEMBER,
        returns_value: bool = True,
    ) -> Work[ObjectView]:
        """Read an object, and count it as a hit or a miss.

        If the key holds a large collection, `query` selects the members to read.
        """
        return self.read(
            key,
            options,
            scope,
            self.view_of_finished_read,
            self._read_in_steps,
            (query,),
            returns_value,
        )

    def read(
        self,
        key: Key,
        options: RequestOptions,
        scope: RequestScope,
        make_result: Callable[[KeyRequest[Any]], _T],
        make_result_in_steps: Callable[[KeyRequest[Any]], Coroutine[Any, Any, _T]] | None = None,
        queries: Sequence[MemberQuery] = (),
        returns_value: bool = True,
        is_timed: bool = True,
    ) -> Work[_T]:
        """Read a key, and build the result with `make_result`; see `KeyRequest`.

        Raises:
            Overloaded: the value is large, and no memory became available in time.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        request: KeyRequest[Any] = self._coordinator.get(
            key, properties.read_quorum(options), scope
        )
        request.conflicts = properties.conflicts
        request.make_result = make_result
        request.make_result_in_steps = make_result_in_steps
        request.queries = queries
        request.returns_value = returns_value
        request.is_timed = is_timed
        if properties.consistent:
            self._object_requests.make_linearizable(request)
            if self.expected_size_bytes(key):
                return self._read_large_linearizable(request)
        return request

    async def read_for_watch(
        self, key: Key, options: RequestOptions, scope: RequestScope
    ) -> tuple[bytes, ObjectView]:
        """Read an object without counting a hit, a miss or a latency. Also returns its encoded key.

        The members of a large collection are not read.
        """

        def make_result(
            request: KeyRequest[Any], view: ObjectView | None = None
        ) -> tuple[bytes, ObjectView]:
            return request.encoded, self.view_of_finished_read(request, view, is_counted=False)

        async def make_result_in_steps(request: KeyRequest[Any]) -> tuple[bytes, ObjectView]:
            return make_result(request, await self._read_uncounted(request))

        return await self.read(
            key,
            options,
            scope,
            make_result,
            make_result_in_steps,
            returns_value=False,
            is_timed=False,
        )

    async def _read_large_linearizable(self, request: KeyRequest[_T]) -> _T:
        """Such a read runs as an internal update, which would not pass the memory gate."""
        request.source = current_client()
        read: Awaitable[_T] = request
        return await self._gate.run(request, lambda _admitted: read)

    def view_of_finished_read(
        self, request: KeyRequest[Any], view: ObjectView | None = None, *, is_counted: bool = True
    ) -> ObjectView:
        """The object that a finished `read` found. With `is_counted`, counts a hit or a miss."""
        if view is None:
            view = object_view_of(
                request.state,
                request.conflicts,
                self._sure_ms,
                not request.primaries,
                request.query_results,
                self._key_hash_for(request.key),
            )
        if view.expired and self._properties(*request.key[:2]).consistent:
            # The key's coordinator found the value unexpired, and in a consistent bucket only its
            # clock counts. So show the value as it was just before its expiry.
            [(_, value)] = visible_values(request.state, request.conflicts)
            last_ms = (value.expires_at_ms or 0) - 1
            key_hash = self._key_hash_for(request.key)
            view = object_view_of(
                request.state, request.conflicts, lambda: last_ms, key_hash=key_hash
            )
        if request.size_bytes >= SLOW_PATH_BYTES_MIN or request.key in self._sizes.seen:
            self._sizes.record(request.key, request.encoded, request.size_bytes)
        if not is_counted:
            return view
        if view.exists:
            self._counters.read_hits += 1
        else:
            self._counters.read_misses += 1
            if view.expired > 0:
                self._counters.read_expired += 1
        return view

    async def _read_in_steps(self, request: KeyRequest[Any]) -> ObjectView:
        return self.view_of_finished_read(request, await self._read_uncounted(request))

    async def _read_uncounted(self, request: KeyRequest[Any]) -> ObjectView:
        seen = request.state, request.conflicts, self._sure_ms, not request.primaries
        if request.query_results is not None or request.size_bytes <= VALUE_BYTES:
            return object_view_of(*seen, request.query_results, self._key_hash_for(request.key))
        lease = self._memory.work.charge(group_of(request.key), request.size_bytes // 2)
        try:
            return await decode_view_in_steps(*seen, self._key_hash_for(request.key))
        finally:
            self._memory.work.release(lease)

    def datatype_content_of(self, request: KeyRequest[Any]) -> Content | None:
        """The data type content that a finished `read` found, or None. Counts a hit or a miss."""
        values = decoded_siblings_of(request.state)
        content = (
            content_at_current_time(values, self._sure_ms)
            if request.query_results is None
            else request.query_results.found
        )
        if request.size_bytes >= SLOW_PATH_BYTES_MIN or request.key in self._sizes.seen:
            self._sizes.record(request.key, request.encoded, request.size_bytes)
        if content is not None:
            self._counters.read_hits += 1
        else:
            self._counters.read_misses += 1
            if not all(value.deleted for value in values):
                self._counters.read_expired += 1
        return content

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
        remaining, _ = await self._check_by_read(key, condition, options, scope)
        return remaining.timeout_s

    async def _check_by_read(
        self,
        key: Key,
        condition: Condition,
        options: RequestOptions,
        scope: RequestScope,
        attempt: Attempt | None = None,
    ) -> tuple[RequestScope, bool]:
        """Read the key and check a write's condition, as `require_condition` does.

        Returns the scope for the write, and whether only stand-ins say that the key is absent.
        """
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + scope.timeout_s
        view = await self._read_before_write(key, options, scope)
        remaining_s = deadline_s - clock_s()
        if remaining_s <= 0:
            raise DeadlineExceeded(definite=True)
        mismatch = find_mismatch(condition_for_key(key, condition), view.as_resource_state())
        if attempt is not None:
            self._coordinator.late_attempts.check(Bucket(*key[:2]), attempt)
            if may_have_taken_effect(view.state, attempt.alias):
                mismatch = None  # the write itself may be the cause, so its coordinator decides
        properties = self._properties(*key[:2])
        require_match(
            mismatch, is_from_stand_ins=view.is_from_stand_ins, is_consistent=properties.consistent
        )
        view.refuse_if_absence_unconfirmed(properties.conflicts)
        return scope.with_timeout(remaining_s), view.is_from_stand_ins and not view.exists

    def put(
        self,
        key: Key,
        value: Value,
        context: Context | None,
        options: RequestOptions,
        scope: RequestScope,
        *,
        return_object: bool = False,
        may_omit_object: bool = False,
        condition: Condition | None = None,
        attempt: Attempt | None = None,
        sent_back_ms: float = 0,
        is_key_checked: bool = False,
        is_ttl_inferred: bool = False,
    ) -> Work[PutResult]:
        """Store a value, which replaces what `context` covers.

        It expires after the TTL of the request, or else of the bucket. With `may_omit_object`, the
        write succeeds even if the key is too large for `return_object`. `sent_back_ms` is the
        `modified_at_ms` of an entry from an earlier read, which stays permanent if it was.
        `is_key_checked` skips the check for a data type. `is_ttl_inferred` means that the TTL in
        `options` is not the client's, so it can differ between the attempts of one write.

        Raises:
            ConditionFailed: `condition` does not hold. In a consistent bucket also if `context` is
                not the current one, or the key exists and neither `context` nor `condition` names
                its version.
            BadRequest, LevelTooLow: as for `expires_at_ms` and `require_no_datatype`.
            ObjectTooLarge: the value with its metadata exceeds `object_bytes_max`.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        quorum = properties.write_quorum(options)
        needs_key_check = (
            (
                value.content_type in RENDERED_TYPES
                or (sent_back_ms and may_be_redis_string(key, value))
            )
            and (context is not None or condition not in (None, ONLY_CREATES))
            and not is_key_checked
        )
        if (
            sent_back_ms
            and options.ttl_s is None
            and properties.default_lifetime.ttl_s
            and not needs_key_check  # that check comes first, and then calls this method again
        ):
            put_with = partial(
                self.put,
                key,
                value,
                context,
                return_object=return_object,
                may_omit_object=may_omit_object,
                condition=condition,
                attempt=attempt,
                sent_back_ms=sent_back_ms,
                is_key_checked=is_key_checked,
            )
            return self._put_sent_back(put_with, key, context, sent_back_ms, options, scope)
        if needs_key_check or (attempt is not None and self._needs_record(attempt, properties)):
            put = partial(
                self.put,
                key,
                value,
                context,
                options,
                return_object=return_object,
                may_omit_object=may_omit_object,
                condition=condition,
                sent_back_ms=sent_back_ms,
                is_key_checked=True,
            )
            if attempt is not None and not needs_key_check:
                return self._retry_if_recorded(put, key, attempt, options, scope)
            return self._put_unless_datatype(partial(put, attempt=attempt), key, options, scope)
        if (size_bytes := value_bytes(value)) > self._bytes_max:
            raise ObjectTooLarge(
                f"object size must be at most {self._bytes_max} bytes, got {size_bytes}"
            )
        if (at_ms := expires_at_ms(self._node, properties, options)) is not None:
            value = replace(value, expires_at_ms=at_ms)
        compress = properties.compression and self._node.view.level >= Feature.COMPRESSION.level
        alias = None if attempt is None or properties.consistent else attempt.alias
        if condition is not None or properties.consistent:
            encoded = encode_value(
                value, compress=compress, policy=properties.conflicts, alias=alias
            )
            read = properties.read_quorum(options)
            operation = make_replace_operation(
                key, encoded, context, condition, properties, read, returns_state=return_object
            )
            if not operation.is_ordered:
                return self._put_if(
                    key,
                    value,
                    context,
                    operation,
                    options,
                    scope,
                    attempt,
                    may_omit_object=may_omit_object,
                )
            requested_ttl_s = None if is_ttl_inferred else options.ttl_s
            operation = with_attempt(operation, attempt, value, requested_ttl_s)
            return self._object_requests.update(
                key, operation, read, quorum, scope, attempt
            ).with_result(partial(self._replace_result, at_ms))
        request = self._coordinator.put(
            key,
            value,
            None if context is None else context_for_key(key, context),
            quorum,
            properties.conflicts,
            scope,
            return_state=return_object,
            compress=compress,
            alias=alias,
        )
        if attempt is not None:
            self._coordinator.late_attempts.admit(request, attempt)
        if at_ms is None and not return_object:
            return request.with_result(_empty_put_result)
        return request.with_result(partial(self._put_result, at_ms, return_object))

    async def _put_sent_back(
        self,
        put: Callable[..., Work[PutResult]],
        key: Key,
        context: Context | None,
        modified_at_ms: float,
        options: RequestOptions,
        scope: RequestScope,
    ) -> PutResult:
        """Write an entry without `ttl_s`. It stays permanent if it was permanent in this key."""
        began_s = asyncio.get_running_loop().time()
        seen = context_for_key(key, context or {})
        read = read_options_for(options, seen)
        try:
            view = await self._read_before_write(key, read, RequestScope(scope.timeout_s / 2))
            is_renewed = gets_default_ttl(view, seen, modified_at_ms)
        except DynamoError:  # the write needs no read quorum, and keeping the value loses nothing
            is_renewed = False
        scope = _scope_after_read(scope, began_s)
        if is_renewed:
            return await put(options, scope, sent_back_ms=0)
        return await put(structs.replace(options, ttl_s=0), scope, is_ttl_inferred=True)

    async def _put_unless_datatype(
        self,
        put: Callable[[RequestScope], Work[PutResult]],
        key: Key,
        options: RequestOptions,
        scope: RequestScope,
    ) -> PutResult:
        """Run a write whose value looks like a rendered data type, unless the key holds one."""
        began_s = asyncio.get_running_loop().time()
        view = await self._read_before_write(key, options, RequestScope(scope.timeout_s))
        require_no_datatype(key, view)
        return await put(_scope_after_read(scope, began_s))

    def _read_before_write(
        self, key: Key, options: RequestOptions, scope: RequestScope
    ) -> Work[ObjectView]:
        return self.read(
            key,
            options,
            scope,
            self.view_of_finished_read,
            self._read_uncounted,
            returns_value=False,
        )

    def _needs_record(self, attempt: Attempt, properties: Properties) -> bool:
        return not properties.consistent and self._coordinator.late_attempts.needs_record(attempt)

    async def _retry_if_recorded(
        self,
        write: Callable[..., Work[_T]],
        key: Key,
        attempt: Attempt,
        options: RequestOptions,
        scope: RequestScope,
    ) -> _T:
        """Run a retry after its window has ended, if the key still shows an earlier attempt."""
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + scope.timeout_s
        view = await self._read_before_write(key, options, RequestScope(scope.timeout_s))
        if earlier_attempts(view.state, attempt.alias).isdisjoint(dict(view.values)):
            raise AttemptRejected(
                "the idempotency key is outside the retry window, and no earlier attempt is visible"
            )
        return await write(
            scope.with_timeout(deadline_s - clock_s()),
            attempt=RecordedAttempt(attempt.key, attempt.number),
        )

    async def _put_if(
        self,
        key: Key,
        value: Value,
        context: Context | None,
        operation: ReplaceObject,
        options: RequestOptions,
        scope: RequestScope,
        attempt: Attempt | None,
        *,
        may_omit_object: bool,
    ) -> PutResult:
        """Store a value if a condition holds, in a bucket without the property `consistent`."""
        properties = self._properties(*key[:2])
        condition = operation.condition
        is_at_one_node = self.serializes_conditions
        seems_absent = False
        returns = operation.returns_state
        # Check the condition by a read first if the coordinator cannot check it (low feature
        # level), or if there is a session token: only a read searches for the session's writes.
        if scope.session is not None or not is_at_one_node:
            scope, seems_absent = await self._check_by_read(key, condition, options, scope, attempt)
        if not is_at_one_node:
            stored = await self.put(key, value, context, options, scope, return_object=returns)
            if seems_absent:
                replication = structs.replace(stored.replication, is_from_stand_ins=True)
                return stored._replace(replication=replication)
            return stored
        read = properties.read_quorum(options)
        write = properties.write_quorum(options)
        request = self._object_requests.update(key, operation, read, write, scope, attempt)
        stored = await request.with_result(partial(self._replace_result, value.expires_at_ms))
        if returns and stored.view is None and not may_omit_object:
            raise request.unknown_outcome_error(
                "the write was stored, but the key's values are too large to return"
            )
        return stored

    def _replace_result(self, at_ms: int | None, request: AnyUpdateRequest) -> PutResult:
        result = object_result(request)
        view = None
        if result.is_replay:
            at_ms = result.expires_at_ms
        if result.state:
            conflicts = self._properties(*request.key[:2]).conflicts
            key_hash = self._key_hash_for(request.key)
            try:
                state = decode_siblings(result.state)
                view = object_view_of(state, conflicts, self._cluster_ms, key_hash=key_hash)
            except CodecError as error:  # raising it would tell the client that nothing was stored
                reason = "the write was stored, but the resulting state cannot be decoded"
                raise request.unknown_outcome_error(reason) from error
        replication = request.replication(is_read_from_stand_ins=result.is_from_stand_ins)
        return PutResult(view, self._ttl_left_ms(at_ms), replication)

    def _put_result(
        self, at_ms: int | None, return_object: bool, request: AnyWriteRequest
    ) -> PutResult:
        view = None
        if return_object:
            key_hash = self._key_hash_for(request.key)
            view = object_view_of(
                request.state, request.conflicts, self._cluster_ms, key_hash=key_hash
            )
        return PutResult(view, self._ttl_left_ms(at_ms), request.replication())

    async def touch(
        self,
        key: Key,
        options: RequestOptions,
        scope: RequestScope,
        attempt: Attempt | None = None,
    ) -> TouchResult:
        """Let an object expire after the TTL of the request or bucket.

        Raises:
            BadRequest: neither the request nor the bucket has a TTL.
            LevelTooLow: the cluster is at feature level 1.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        read = properties.read_quorum(options)
        write = properties.write_quorum(options)
        if options.ttl_s is None and not properties.default_lifetime.ttl_s:
            raise BadRequest(
                "a touch requires ttl_s, either in the request or as a bucket property"
            )
        self._node.view.require_feature(Feature.EXPIRY)
        at_ms = expires_at_ms(self._node, properties, options)
        if properties.consistent:
            if attempt is not None:
                attempt = attempt.with_fingerprint(make_touch_marker(None), ALWAYS, options.ttl_s)
            result = await self._object_requests.update(
                key, TouchObject(at_ms, attempt), read, write, scope, attempt
            )
            if result.is_replay:
                at_ms = result.expires_at_ms
            return TouchResult(result.existed, left_ms=self._ttl_left_ms(at_ms))
        try:
            touched = await self._coordinator.touch(
                key, at_ms, read, write, properties.conflicts, scope
            )
        finally:
            if self._gate.kept:
                self._gate.release_kept()
        return touched._replace(left_ms=self._ttl_left_ms(at_ms))

    def _ttl_left_ms(self, at_ms: int | None) -> int | None:
        return None if at_ms is None else max(at_ms - self._cluster_ms(), 0)

    async def delete(
        self,
        key: Key,
        context: Context | None,
        options: RequestOptions,
        scope: RequestScope,
        *,
        condition: Condition | None = None,
        attempt: Attempt | None = None,
    ) -> DeleteResult:
        """Delete the versions that `context` covers; without a context, those that a read finds.

        Raises:
            ConditionFailed: `condition` does not hold. In a consistent bucket also if `context` is
                not the current one.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        read, write = properties.delete_quorums(options)
        if attempt is not None and self._needs_record(attempt, properties):
            delete = partial(self.delete, key, context, options, condition=condition)
            return await self._retry_if_recorded(delete, key, attempt, options, scope)
        # An update lets the key's coordinator check the condition and delete in one step.
        is_update = properties.consistent
        alias = None if attempt is None or properties.consistent else attempt.alias
        if condition is not None and not is_update:
            is_update = self.serializes_conditions and not is_context_of_other_key(context, key)
            if scope.session is not None or not is_update:
                scope, _ = await self._check_by_read(
                    key, condition, options, scope, attempt if is_update else None
                )
        if is_update:
            now_ms = self._node.wall_ms()
            tombstone = Value(body=b"", content_type="", modified_at_ms=now_ms, deleted=True)
            encoded = encode_value(tombstone, policy=properties.conflicts, alias=alias)
            operation = make_replace_operation(key, encoded, context, condition, properties, read)
            operation = with_attempt(operation, attempt, tombstone)
            request = self._object_requests.update(key, operation, read, write, scope, attempt)
            result = await request
            replication = request.replication(is_read_from_stand_ins=result.is_from_stand_ins)
            if not result.existed:  # clients raise an error for a 404 that no primary confirmed
                replication = structs.replace(
                    replication, is_from_stand_ins=result.is_from_stand_ins
                )
            return DeleteResult(result.existed, replication)
        # The context was read from another key, so delete nothing. In a bucket without siblings, a
        # tombstone would still win against the key's value.
        if is_context_of_other_key(context, key):
            return DeleteResult(was_there=False)
        try:
            return await self._coordinator.delete(
                key,
                None if context is None else context_for_key(key, context),
                read,
                write,
                properties.conflicts,
                scope,
                is_typed=bool(properties.datatype),
                attempt=attempt,
            )
        finally:
            if self._gate.kept:
                self._gate.release_kept()


def _scope_after_read(scope: RequestScope, began_s: float) -> RequestScope:
    """The scope of a write that first had to read its key. Raises an error if it is now late."""
    read_s = asyncio.get_running_loop().time() - began_s
    if read_s >= scope.timeout_s:
        raise DeadlineExceeded(definite=True)
    if (client := current_client()) is not None:
        require_write_is_wanted_after_read(client, read_s)
    return scope.with_timeout(scope.timeout_s - read_s)


def _empty_put_result(request: AnyWriteRequest) -> PutResult:
    if request.is_at_stand_ins_only or request.write.preferred_acks:
        return PutResult(replication=request.replication())
    return _STORED

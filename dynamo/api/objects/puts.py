"""Puts of objects: one decision, at most one read, and one write."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from msgspec import structs

from dynamo.api.conditions import condition_for_key, options_for_condition
from dynamo.api.contexts import context_for_key, key_hash_for
from dynamo.api.expiry import expires_at_ms
from dynamo.api.keys import Work
from dynamo.api.objects.results import PutResult
from dynamo.api.objects.writes import ObjectWrites
from dynamo.core.buckets.properties import NO_OPTIONS, Properties, RequestOptions
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.operations import ReplaceObject
from dynamo.core.encoding.codec import (
    decode_siblings,
    is_context_of_miss,
    provenance_of,
    with_provenance,
)
from dynamo.core.ids import Bucket, Key
from dynamo.core.objects.kept_attributes import (
    KeptValue,
    live_versions,
    versions_read_with,
    with_kept_attributes,
)
from dynamo.core.objects.plain_writes import (
    require_no_counter_covered,
    require_plain_writes_allowed,
)
from dynamo.core.objects.views import ObjectView, object_view_of
from dynamo.core.objects.write_plan import ClientWrite, PriorRead, WritePlan, read_needed
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.cancellations import may_have_taken_effect
from dynamo.core.values import Keep, Value, value_bytes
from dynamo.core.versioning.conditions import (
    Condition,
)
from dynamo.core.versioning.siblings import Context
from dynamo.errors import (
    AttemptRejected,
    CodecError,
    ConditionFailed,
    NotReady,
    ObjectTooLarge,
    only_stand_ins,
)
from dynamo.node.requests.key_request import AnyWriteRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.put import PutRequest, is_client_waiting
from dynamo.node.updates.object_requests import object_result
from dynamo.node.updates.request import AnyUpdateRequest

_STORED: Final = PutResult()
_SIBLINGS: Final = Conflicts.SIBLINGS  # looking up an enum member is slow


class ObjectPuts(ObjectWrites):
    """The puts of `ObjectService`."""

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
    ) -> Work[PutResult]:
        """Store a value, which replaces what `context` covers. `ClientWrite` has the details.

        The value expires after the TTL of the request, or else of the bucket.

        Raises:
            ConditionFailed: `condition` does not hold. In a consistent bucket also if `context` is
                not the current one, or the key exists and neither `context` nor `condition` names
                its version. With `options.keep` also if the versions that `context` names were
                deleted, have expired, or cannot be reached.
            BadRequest: as for `require_plain_writes_allowed`, `expires_at_ms` and `plan_write`.
            ObjectTooLarge: the value with its metadata exceeds `object_bytes_max`.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        require_plain_writes_allowed(key.bucket_type, properties, options)
        # In a Redis database, `as_object` has asked to replace whatever the key holds.
        if properties.conflicts is _SIBLINGS and key.bucket_type != REDIS_TYPE:
            require_no_counter_covered(context)
        if (size_bytes := value_bytes(value)) > self._bytes_max:
            raise ObjectTooLarge(
                f"object size must be at most {self._bytes_max} bytes, got {size_bytes}"
            )
        if condition is not None:
            options = options_for_condition(options, properties)
        write = ClientWrite(
            key,
            value,
            None if context is None else context_for_key(key, context),
            options,
            None if condition is None else condition_for_key(key, condition),
            attempt,
            attempt is not None and self._is_late_retry(attempt, properties),
            scope.session is not None,
            return_object,
            may_omit_object,
        )
        if options.keep is not None and context is not None and is_context_of_miss(context):
            write.options = structs.replace(options, keep=None)  # it replaces no value
        if attempt is not None and not properties.consistent:
            return self._write_once(write, properties, scope, self._start, self._result_of_copy)
        return self._start(write, properties, scope)

    def _start(
        self, write: ClientWrite, properties: Properties, scope: RequestScope
    ) -> Work[PutResult]:
        if write.options.keep is not None:
            return self._put_keeping(write, properties, scope)
        if (need := read_needed(write, properties)) is None:
            return self._send(write, WritePlan(write.attempt), properties, scope)
        return self._put(write, properties, need, scope)

    def _result_of_copy(self, write: ClientWrite, view: ObjectView, own: Value) -> PutResult:
        left_ms = self._ttl_left_ms(own.expires_at_ms)
        return PutResult(view if write.return_object else None, left_ms)

    def _put_keeping(
        self, write: ClientWrite, properties: Properties, scope: RequestScope
    ) -> Work[PutResult]:
        """Put a value that keeps attributes, preferably from its coordinator's copy of the key."""
        is_conditional = write.condition is not None or properties.consistent
        needs_read = bool(write.options.kept_sibling_ms) or not (is_conditional or write.context)
        need = read_needed(write, properties, keeps_attributes=needs_read)
        if needs_read or is_conditional:
            return self._put(write, properties, need, scope)
        return self._read_if_coordinator_lacks_versions(write, properties, need, scope)

    async def _read_if_coordinator_lacks_versions(
        self,
        write: ClientWrite,
        properties: Properties,
        need: PriorRead | None,
        scope: RequestScope,
    ) -> PutResult:
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + scope.timeout_s
        with suppress(NotReady):
            return await self._put(write, properties, need, scope)
        need = read_needed(write, properties, keeps_attributes=True)
        return await self._put(write, properties, need, scope.with_timeout(deadline_s - clock_s()))

    def _put(
        self,
        write: ClientWrite,
        properties: Properties,
        need: PriorRead | None,
        scope: RequestScope,
    ) -> Work[PutResult]:
        if need is None:
            return self._send(write, WritePlan(write.attempt), properties, scope)
        properties.write_quorum(write.options)  # refuses an invalid quorum before the read
        return self._read_then_send(write, properties, need, scope)

    async def _read_then_send(
        self, write: ClientWrite, properties: Properties, need: PriorRead, scope: RequestScope
    ) -> PutResult:
        plan, scope = await self._read_and_plan(write, properties, need, scope)
        return await self._send(write, plan, self._properties(*write.key[:2]), scope)

    def _send(
        self, write: ClientWrite, plan: WritePlan, properties: Properties, scope: RequestScope
    ) -> Work[PutResult]:
        quorum = properties.write_quorum(write.options)
        value = write.value
        may_expire = write.options is not NO_OPTIONS or properties.default_lifetime.ttl_s
        at_ms = expires_at_ms(self._node, properties, write.options) if may_expire else None
        if at_ms is not None:
            value = replace(value, expires_at_ms=at_ms)
        keep = write.options.keep
        provenance = None
        if keep is not None and plan.view is not None:
            value, provenance = self._keep_from_read(write, value, keep, plan.view, properties)
            at_ms = value.expires_at_ms
            keep = None
        if write.condition is not None or properties.consistent:
            return self._send_conditional(write, value, keep, plan.attempt, properties, scope)
        request: PutRequest[Any] = self._coordinator.put(
            write.key,
            value,
            write.context,
            quorum,
            properties.conflicts,
            scope,
            return_state=write.return_object,
            compress=properties.compression,
            found=plan.found,
            alias=None if plan.attempt is None else plan.attempt.alias,
        )
        if provenance is not None:
            provenance = structs.replace(provenance, term=provenance_of(request.change.value).term)
            request.change.value = with_provenance(request.change.value, provenance)
        request.change.keep = keep
        if plan.attempt is not None:
            self._coordinator.late_attempts.admit(request, plan.attempt)
            request.is_wanted_after_read = partial(self._is_attempt_wanted, plan.attempt)
        if keep is not None:
            request.make_result = partial(self._kept_put_result, write.return_object)
        elif at_ms is not None or write.return_object:
            request.make_result = partial(self._put_result, at_ms, write.return_object)
        else:
            request.make_result = _empty_put_result
        return request

    def _keep_from_read(
        self, write: ClientWrite, value: Value, keep: Keep, view: ObjectView, properties: Properties
    ) -> KeptValue:
        """Give a value the attributes that the read before its write has found.

        Raises:
            ConditionFailed: the versions that its context names were deleted, have expired, or are
                not on the replicas that responded.
            AttemptRejected: the same for a retry, whose earlier attempt may have taken effect.
            QuorumError: it has no context, and only stand-ins say that the key is absent.
        """
        state = view.state
        now_ms = self._cluster_ms()
        if write.condition is not None or properties.consistent or not write.context:
            versions = live_versions(state, properties.conflicts, now_ms)
            if view.is_from_stand_ins and not versions:
                raise only_stand_ins()
        elif (
            read := versions_read_with(write.context, state, properties.conflicts, now_ms)
        ) is not None:
            versions = read
        elif write.options.is_keep_implied and not view.expired:
            versions = []
        elif write.attempt is not None and may_have_taken_effect(state, write.attempt.alias):
            raise AttemptRejected("the versions whose attributes the write keeps no longer exist")
        else:
            raise ConditionFailed(is_stale=True, is_from_stand_ins=view.is_from_stand_ins)
        chosen = [one for one in versions if one[1].modified_at_ms == write.options.kept_sibling_ms]
        return with_kept_attributes(value, keep, chosen or versions, state, self._bytes_max)

    def _is_attempt_wanted(self, attempt: Attempt, put: AnyWriteRequest, read_s: float) -> bool:
        self._coordinator.late_attempts.check(Bucket(*put.key[:2]), attempt)
        return is_client_waiting(put, read_s)

    def _send_conditional(
        self,
        write: ClientWrite,
        value: Value,
        keep: Keep | None,
        attempt: Attempt | None,
        properties: Properties,
        scope: RequestScope,
    ) -> Work[PutResult]:
        """Send a put to the one node that checks all conditions of its key."""
        request = self._make_replace_request(
            write,
            value,
            attempt,
            properties,
            properties.read_quorum(write.options),
            properties.write_quorum(write.options),
            scope,
            keep,
        )
        needs_view = write.return_object and not (write.may_omit_object or properties.consistent)
        return request.with_result(partial(self._replace_result, value.expires_at_ms, needs_view))

    def _replace_result(
        self, at_ms: int | None, needs_view: bool, request: AnyUpdateRequest
    ) -> PutResult:
        result = object_result(request)
        view = None
        operation = request.object_operation
        if result.is_replay or (type(operation) is ReplaceObject and operation.keep is not None):
            at_ms = result.expires_at_ms
        if result.state:
            conflicts = self._properties(*request.key[:2]).conflicts
            key_hash = key_hash_for(request.key)
            try:
                state = decode_siblings(result.state)
                view = object_view_of(state, conflicts, self._cluster_ms, key_hash=key_hash)
            except CodecError as error:  # raising it would tell the client that nothing was stored
                reason = "the write was stored, but the resulting state cannot be decoded"
                raise request.unknown_outcome_error(reason) from error
        elif needs_view:
            raise request.unknown_outcome_error(
                "the write was stored, but the key's values are too large to return"
            )
        replication = request.replication(is_read_from_stand_ins=result.is_from_stand_ins)
        return PutResult(view, self._ttl_left_ms(at_ms), replication)

    def _kept_put_result(self, return_object: bool, request: PutRequest[Any]) -> PutResult:
        return self._put_result(request.change.expires_at_ms, return_object, request)

    def _put_result(
        self, at_ms: int | None, return_object: bool, request: AnyWriteRequest
    ) -> PutResult:
        view = None
        if return_object:
            self._refresh_policy(request)
            key_hash = key_hash_for(request.key)
            view = object_view_of(
                request.state, request.conflicts, self._cluster_ms, key_hash=key_hash
            )
        return PutResult(view, self._ttl_left_ms(at_ms), request.replication())


def _empty_put_result(request: AnyWriteRequest) -> PutResult:
    if request.is_at_stand_ins_only or request.write.preferred_acks:
        return PutResult(replication=request.replication())
    return _STORED

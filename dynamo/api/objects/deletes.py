"""Deletes and touches, the two writes that carry no value."""

from functools import partial

from msgspec import structs

from dynamo.api.conditions import condition_for_key, options_for_condition
from dynamo.api.contexts import context_for_key
from dynamo.api.expiry import expires_at_ms
from dynamo.api.objects.writes import ObjectWrites
from dynamo.api.retries import write_once
from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.datatypes.operations import TouchObject
from dynamo.core.encoding.codec import CounterContext, is_context_of_miss
from dynamo.core.ids import Key
from dynamo.core.objects.touches import make_touch_marker
from dynamo.core.objects.write_plan import ClientWrite, read_needed
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import (
    ALWAYS,
    ANY_TAG,
    Condition,
)
from dynamo.core.versioning.siblings import Context
from dynamo.errors import (
    BadRequest,
)
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.delete import DeleteResult
from dynamo.node.updates.coordinator import TouchResult


class ObjectDeletes(ObjectWrites):
    """The deletes and touches of `ObjectService`."""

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
        if condition is not None:
            options = options_for_condition(options, properties, is_delete=True)
        properties.delete_quorums(options)  # refuses an invalid quorum
        write = ClientWrite(
            key,
            Value(body=b"", content_type="", modified_at_ms=self._node.wall_ms(), deleted=True),
            None if context is None else context_for_key(key, context),
            options,
            None if condition is None else condition_for_key(key, condition),
            attempt,
            attempt is not None and self._is_late_retry(attempt, properties),
            scope.session is not None,
        )
        # The client has read nothing of this key, so delete nothing. A tombstone would still win
        # against the key's value, or conflict with it.
        has_read_nothing = context is not None and is_context_of_miss(context)
        if has_read_nothing:
            if properties.consistent:  # the context is also a condition
                condition = structs.replace(condition or ALWAYS, if_none_match=(ANY_TAG,))
            if condition is not None:
                await self.require_condition(key, condition, options, scope)
            return DeleteResult(was_there=False)
        datatype = "counter" if isinstance(context, CounterContext) else properties.datatype
        run = partial(self._delete, datatype)
        if attempt is None or properties.consistent:
            return await run(write, properties, scope)
        return await self._write_once(write, properties, scope, run, lambda *_: DeleteResult(True))

    async def _delete(
        self, datatype: str, write: ClientWrite, properties: Properties, scope: RequestScope
    ) -> DeleteResult:
        read, quorum = properties.delete_quorums(write.options)
        attempt = write.attempt
        if (need := read_needed(write, properties)) is not None:
            plan, scope = await self._read_and_plan(write, properties, need, scope)
            attempt = plan.attempt
        if write.condition is not None or properties.consistent:
            request = self._make_replace_request(
                write, write.value, attempt, properties, read, quorum, scope
            )
            result = await request
            replication = request.replication(is_read_from_stand_ins=result.is_from_stand_ins)
            if not result.existed:  # clients raise an error for a 404 that no primary confirmed
                replication = structs.replace(
                    replication, is_from_stand_ins=result.is_from_stand_ins
                )
            return DeleteResult(result.existed, replication)
        try:
            return await self._coordinator.delete(
                write.key,
                write.context,
                read,
                quorum,
                properties.conflicts,
                scope,
                datatype=datatype,
                attempt=attempt,
            )
        finally:
            if self._gate.kept:
                self._gate.release_kept()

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
        """
        properties = self._properties(key.bucket_type, key.bucket)
        read = properties.read_quorum(options)
        write = properties.write_quorum(options)
        if options.ttl_s is None and not properties.default_lifetime.ttl_s:
            raise BadRequest(
                "a touch requires ttl_s, either in the request or as a bucket property"
            )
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
        touch = partial(self._coordinator.touch, key, at_ms, read, write, properties.conflicts)
        try:
            touched = await write_once(self._node, key, attempt, scope, touch, read=read)
        finally:
            if self._gate.kept:
                self._gate.release_kept()
        return touched._replace(left_ms=self._ttl_left_ms(at_ms))

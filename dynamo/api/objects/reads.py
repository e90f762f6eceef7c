"""Reads of objects, and the views that clients get of them."""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeVar

from msgspec import structs

from dynamo.api.buckets import BucketService
from dynamo.api.client_source import current_client
from dynamo.api.contexts import key_hash_for
from dynamo.api.keys import KeyRequest, Work
from dynamo.api.large_reads import VALUE_BYTES, decode_view_in_steps
from dynamo.api.memory.budget import MemoryBudget
from dynamo.api.memory.gate import MemoryGate, group_of
from dynamo.api.memory.sizes import ValueSizes
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.content import Content, Kind
from dynamo.core.datatypes.join import content_at_current_time, decoded_siblings_of
from dynamo.core.datatypes.members.queries import EVERY_MEMBER, MemberQuery
from dynamo.core.datatypes.merging.resets import may_have_counters
from dynamo.core.encoding.codec import mark_as_counter, mark_as_miss
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.views import ObjectView, object_view_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.errors import (
    DynamoError,
)
from dynamo.node.node import Node
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace

_T = TypeVar("_T")

_WITHOUT_SIBLINGS = (Conflicts.LATEST, Conflicts.LAST_WRITE_WINS)


class ObjectReads:
    """The reads of `ObjectService`."""

    def __init__(self, node: Node, buckets: BucketService, memory: MemoryBudget) -> None:
        self._node = node
        self._counters = node.stats.counters
        self._cluster_ms = node.cluster_ms
        self._synchronised_now_ms = node.time.synchronised_now_ms
        self._coordinator = node.coordinator
        self._object_requests = node.object_requests
        self._properties = buckets.properties
        self._stopwatch_s = node.stopwatch_s
        self._bytes_max = node.config.object_bytes_max
        self._memory = memory
        self.sizes = ValueSizes(node.stores.objects.large)
        self._gate = MemoryGate(memory, self.sizes)
        node.coordinator.batcher.memory_gate = self._gate.run

    def expected_size_bytes(self, key: Key) -> int:
        """The probable size of a key's values; 0 unless they are known to be large."""
        try:
            return self.sizes.expected_bytes(key, self._coordinator.encode_key(key))
        except DynamoError:  # the request itself reports why the key cannot be served
            return 0

    def new_trace(self) -> Trace:
        """A record of what the replicas answer, from which a receipt is made."""
        return Trace(self._stopwatch_s, self._node.stragglers)

    def decode_session_token(self, tokens: str) -> SessionState:
        """Decode a client's session token, which lets it read its own writes.

        Raises:
            BadRequest: the token is malformed.
        """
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

    async def _read_large_linearizable(self, request: KeyRequest[_T]) -> _T:
        """Such a read runs as an internal update, which would not pass the memory gate."""
        request.source = current_client()
        read: Awaitable[_T] = request
        return await self._gate.run(request, lambda _admitted: read)

    def view_of_finished_read(
        self,
        request: KeyRequest[Any],
        view: ObjectView | None = None,
        *,
        counts_in_metrics: bool = True,
    ) -> ObjectView:
        """The object that a finished `read` found. It can count as a hit or a miss."""
        if view is None:
            self._refresh_policy(request)
            view = object_view_of(
                request.state,
                request.conflicts,
                self._synchronised_now_ms,
                not request.primaries,
                request.query_results,
                key_hash_for(request.key),
            )
        if view.expired and self._properties(*request.key[:2]).consistent:
            # The key's coordinator found the value unexpired, and in a consistent bucket only its
            # clock counts. So show the value as it was just before its expiry.
            [(_, value)] = visible_values(request.state, request.conflicts)
            last_ms = (value.expires_at_ms or 0) - 1
            key_hash = key_hash_for(request.key)
            view = object_view_of(
                request.state, request.conflicts, lambda: last_ms, key_hash=key_hash
            )
        may_mislead = view.expired or request.conflicts in _WITHOUT_SIBLINGS
        if not view.exists and (may_mislead if view.values else view.has_lease):
            properties = self._properties(*request.key[:2])
            if not properties.consistent:
                view = structs.replace(view, context=mark_as_miss(view.context))
        elif view.content is not None and (
            view.content.kind is Kind.COUNTER
            or (
                request.key.bucket_type == REDIS_TYPE
                and may_have_counters(view.content, is_partial=view.selected is not None)
            )
        ):
            properties = self._properties(*request.key[:2])
            if not properties.datatype:
                view = structs.replace(view, context=mark_as_counter(view.context))
        if request.size_bytes >= LARGE_STATE_BYTES_MIN or request.key in self.sizes.seen:
            self.sizes.record(request.key, request.encoded, request.size_bytes)
        if not counts_in_metrics:
            return view
        if view.exists:
            self._counters.read_hits += 1
        else:
            self._counters.read_misses += 1
            if view.expired > 0:
                self._counters.read_expired += 1
        return view

    def _refresh_policy(self, request: KeyRequest[Any]) -> None:
        """Stop hiding siblings if the bucket has begun to show them since the request started.

        They may have been written under the new policy. The view's context covers them, so the
        client's next write would replace values that nobody has seen.
        """
        if request.conflicts in _WITHOUT_SIBLINGS and len(request.state) > 1:
            properties = self._node.view.properties.properties_of(request.key[:2])
            if properties is not None:
                request.conflicts = properties.conflicts

    async def _read_in_steps(self, request: KeyRequest[Any]) -> ObjectView:
        return self.view_of_finished_read(request, await self.read_uncounted(request))

    async def read_uncounted(self, request: KeyRequest[Any]) -> ObjectView:
        self._refresh_policy(request)
        seen = request.state, request.conflicts, self._synchronised_now_ms, not request.primaries
        if request.query_results is not None or request.size_bytes <= VALUE_BYTES:
            return object_view_of(*seen, request.query_results, key_hash_for(request.key))
        lease = self._memory.work.charge(group_of(request.key), request.size_bytes // 2)
        try:
            return await decode_view_in_steps(*seen, key_hash_for(request.key))
        finally:
            self._memory.work.release(lease)

    def datatype_content_of(self, request: KeyRequest[Any]) -> Content | None:
        """The data type content that a finished `read` found, or None. Counts a hit or a miss."""
        values = decoded_siblings_of(request.state)
        content = (
            content_at_current_time(values, self._synchronised_now_ms)
            if request.query_results is None
            else request.query_results.found
        )
        if request.size_bytes >= LARGE_STATE_BYTES_MIN or request.key in self.sizes.seen:
            self.sizes.record(request.key, request.encoded, request.size_bytes)
        if content is not None:
            self._counters.read_hits += 1
        else:
            self._counters.read_misses += 1
            if not all(value.deleted for value in values):
                self._counters.read_expired += 1
        return content

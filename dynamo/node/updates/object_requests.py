"""Turns conditional writes, and the requests in consistent buckets, into updates (`objects.py`)."""

from functools import partial
from typing import Final

from dynamo.core.datatypes.operations import (
    ObjectResult,
    ReadObject,
    RecordFailure,
    ReplaceObject,
    TouchObject,
    Update,
    is_on_consistent_bucket,
    unpack_object_result,
)
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.encoding.codec.values import uncompressed_bytes
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum, majority
from dynamo.core.retries.attempts import Attempt
from dynamo.core.versioning.conditions import require_match
from dynamo.errors import CodecError, DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.requests.key_request import AnyKeyRequest
from dynamo.node.requests.observers import RequestObservers
from dynamo.node.requests.phases import HAS_READ
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates.coordinator import DataTypeCoordinator
from dynamo.node.updates.request import AnyUpdateRequest

_READ: Final = ReadObject()


class ObjectRequests:
    """Makes the key requests for operations on objects."""

    def __init__(
        self,
        ctx: NodeContext,
        coordinator: DataTypeCoordinator,
        observers: RequestObservers,
    ) -> None:
        self._ctx = ctx
        self._coordinator = coordinator
        self._observers = observers

    def update(
        self,
        key: Key,
        operation: ReadObject | ReplaceObject | TouchObject | RecordFailure,
        read: ReadQuorum,
        write: WriteQuorum,
        scope: RequestScope,
        attempt: Attempt | None = None,
    ) -> AnyUpdateRequest:
        """Make the request that runs a read, conditional write or touch of an object as an update.

        Awaiting the request returns an `ObjectResult` (see `object_result`).

        Raises:
            RequestError: as for `DataTypeCoordinator.update`.
        """
        if is_consistent := is_on_consistent_bucket(operation):
            # Linearizability already guarantees more than a session token.
            scope = RequestScope(scope.timeout_s, scope.trace)
        request: AnyUpdateRequest = self._coordinator.update(
            key, Update((operation,)), read, write, scope
        )
        self._coordinator.late_attempts.admit(request, attempt, has_ledger=is_consistent)
        if type(operation) is ReplaceObject:
            request.change_bytes = uncompressed_bytes(operation.value)
        request.make_result = object_result
        return request

    def make_linearizable(self, get: AnyKeyRequest) -> None:
        """Make a get that has not begun linearizable, by running it as an ordered update."""
        get.start_function = self._begin_get

    def _begin_get(self, get: AnyKeyRequest) -> None:
        ctx = self._ctx
        n = get.read.n
        get.began_s = ctx.stopwatch_s()
        self._observers.record_begin([get])
        write = WriteQuorum(n=n, w=majority(n), sloppy=False)
        left_s = get.deadline_s - ctx.clock_s()
        try:
            update = self.update(get.key, _READ, get.read, write, RequestScope(left_s, get.trace))
        except DynamoError as error:
            get.error = error.with_traceback(None)
            ctx.loop.call_soon(self._coordinator.batcher.finish_requests, [get])
            return
        update.counts_in_metrics = False
        update.begin(partial(self._end_get, get))

    def _end_get(self, get: AnyKeyRequest, update: AnyKeyRequest) -> None:
        try:
            get.state = decode_siblings(update.result().state)
            get.phase = HAS_READ
            get.primaries = get.read.r
        except Exception as error:  # the client must get an answer, even after a bug
            get.error = error.with_traceback(None) if isinstance(error, DynamoError) else error
        self._coordinator.batcher.finish_requests([get])


def object_result(request: AnyUpdateRequest) -> ObjectResult:
    """The result of an update with an `ObjectOperation` that has ended without an error.

    Raises:
        ConditionFailed: the write's condition did not hold, so the update had no effect.
        OutcomeUnknown: the coordinator's answer is malformed.
    """
    try:
        result = unpack_object_result(request.results[0].packed)
    except CodecError as error:
        raise request.unknown_outcome_error("the coordinator sent a malformed reply") from error
    operation = request.object_operation
    assert operation is not None, "`ObjectRequests.update` has made the request"
    require_match(
        result.mismatch,
        is_from_stand_ins=result.is_from_stand_ins,
        is_consistent=is_on_consistent_bucket(operation),
    )
    return result

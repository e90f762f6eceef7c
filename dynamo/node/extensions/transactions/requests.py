"""Makes the single-key requests of transactions, and runs them for many keys at once."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from dynamo.core.buckets.properties import Properties
from dynamo.core.datatypes.operations import Operation, ReleaseLock, Update
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum, majority
from dynamo.core.support.backoff import next_backoff_s
from dynamo.core.support.work_units import DECODED_BYTES_PER_STEP
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import DynamoError, NotReady
from dynamo.node.context import NodeContext
from dynamo.node.extensions.updates.coordinator import AppliedUpdate, DataTypeCoordinator
from dynamo.node.extensions.updates.request import UpdateRequest
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.sources import TASK_SOURCE

AT_ONCE_MAX: Final = 128
"""The most requests of one transaction in flight."""

PAUSE_S_MIN: Final = 0.01
PAUSE_S_MAX: Final = 0.25

_YIELD_S_MAX: Final = 0.2  # it holds locks, so it waits only briefly for other computations
_SLOW_READS_MAX: Final = 16  # reads in tasks may be large
_REQUEST_STEPS: Final = 32  # the `WorkBudget` cost of starting one request


class StepRunner:
    """Sends the steps of transactions, always with strict majority quorums."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, coordinator: DataTypeCoordinator
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._coordinator = coordinator
        self._quorums: dict[tuple[bytes, bytes], tuple[Properties, ReadQuorum, WriteQuorum]] = {}

    def quorums(self, bucket: tuple[bytes, bytes]) -> tuple[ReadQuorum, WriteQuorum]:
        """The bucket's quorums, raised to strict majorities."""
        if (properties := self._view.properties.properties_of(bucket)) is None:
            raise NotReady(f"bucket type {bucket[0].decode(errors='replace')} is not active")
        known = self._quorums.get(bucket)
        if known is None or known[0] is not properties:
            n = properties.n_val
            write = properties.write_quorum()
            if write.sloppy or write.required_acks < majority(n):
                write = WriteQuorum(n=n, w=majority(n), dw=majority(n), sloppy=False)
            read = ReadQuorum(n=n, r=majority(n), sloppy=False)
            self._quorums[bucket] = known = properties, read, write
        return known[1:]

    def update(
        self, key: Key, operations: Iterable[Operation], until_s: float
    ) -> UpdateRequest[AppliedUpdate]:
        """An ordered update, which is not counted as a client's request."""
        scope = RequestScope(until_s - self._ctx.clock_s())
        update = Update(tuple(operations))
        request = self._coordinator.update(key, update, *self.quorums(key[:2]), scope)
        request.is_counted = False
        return request

    def read_majority(self, key: Key, until_s: float) -> KeyRequest[Siblings]:
        """A quorum read, which returns a locked state instead of waiting."""
        scope = RequestScope(until_s - self._ctx.clock_s())
        request = self._coordinator.get(key, self.quorums(key[:2])[0], scope)
        request.is_counted = False
        return request

    async def run_all(
        self,
        keys: Iterable[Key],
        make: Callable[[Key], AnyKeyRequest],
        on_success: Callable[[Key, Any], None] = lambda _key, _request: None,
        *,
        stops_at_error: bool = True,
    ) -> dict[Key, DynamoError]:
        """Run a request for each key, and return the errors. It awaits every request it began."""
        left = deque(keys)
        ended = deque[AnyKeyRequest]()
        running = 0
        errors: dict[Key, DynamoError] = {}
        has_ended = asyncio.Event()
        work = self._ctx.work_budget.new_share(_YIELD_S_MAX)
        slow_reads = asyncio.Semaphore(_SLOW_READS_MAX)
        owner = asyncio.current_task()

        def on_done(request: AnyKeyRequest) -> None:
            ended.append(request)
            has_ended.set()

        while running or (left and not (errors and stops_at_error)):
            while left and running < AT_ONCE_MAX and not (errors and stops_at_error):
                try:
                    request = make(key := left.popleft())
                except DynamoError as error:
                    errors[key] = error.with_traceback(None)
                    continue
                request.owner = owner
                request.read_semaphore = slow_reads
                request.source = TASK_SOURCE.get()
                request.begin(on_done)
                running += 1
                work.steps += _REQUEST_STEPS
                if work.is_pause_due:
                    await work.pause()
            if running:
                await has_ended.wait()
                has_ended.clear()
            while ended:
                request = ended.popleft()
                running -= 1
                work.steps += request.size_bytes // DECODED_BYTES_PER_STEP
                try:
                    if request.error is not None:
                        request.result()
                    on_success(request.key, request)
                except DynamoError as error:
                    errors[request.key] = error.with_traceback(None)
            await work.pause()
        return errors

    async def release(
        self,
        attempt_id: int,
        writes: Mapping[Key, Sequence[Operation]],
        until_s: float,
        *,
        retries: bool = True,
        on_applied: Callable[[Key, Any], None] = lambda _key, _request: None,
    ) -> None:
        """Unlock keys and apply their writes. Retries until `until_s`, then raises an error."""
        step = ReleaseLock(attempt_id)
        left: Iterable[Key] = writes
        pause_s = 0.0
        while errors := await self.run_all(
            left,
            lambda key: self.update(key, (step, *writes[key]), until_s),
            on_applied,
            stops_at_error=False,
        ):
            pause_s = next_backoff_s(pause_s, PAUSE_S_MIN, PAUSE_S_MAX)
            left = [key for key in errors if writes[key]]  # a waiter unlocks any other key
            if not left:
                return
            if not retries or self._ctx.clock_s() + 2 * pause_s >= until_s:
                raise errors[left[0]]
            await asyncio.sleep(pause_s)

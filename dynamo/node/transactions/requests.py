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
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.sources import TASK_SOURCE
from dynamo.node.updates.coordinator import AppliedUpdate, DataTypeCoordinator
from dynamo.node.updates.request import UpdateRequest

IN_FLIGHT_BYTES_MAX: Final = 2**25
"""The limit for the stored values of a transaction's requests in flight."""

_WINDOW_KEYS_MIN: Final = 512
_WINDOW_KEYS_MAX: Final = 4096
_KEYS_PER_S: Final = 16_384
"""Only enough requests to fill the links are in flight. Others would queue, and could time out."""

LARGE_BYTES: Final = IN_FLIGHT_BYTES_MAX // 128
_SAMPLE_KEYS_MIN: Final = 64

PAUSE_S_MIN: Final = 0.01
PAUSE_S_MAX: Final = 0.25

_YIELD_S_MAX: Final = 0.2  # it holds locks, so it waits only briefly for other computations
_SLOW_READS_MAX: Final = 16  # reads in tasks may be large
_REQUEST_STEPS: Final = 32  # the `WorkBudget` cost of starting one request
_RESULT_STEPS: Final = 8


class StoredSizes:
    """The sizes of a transaction's stored values, as far as its requests have shown them."""

    def __init__(self, transit_s: float = 0.0) -> None:
        """`transit_s` is how long the messages of one update travel."""
        window_keys = min(max(int(transit_s * _KEYS_PER_S), _WINDOW_KEYS_MIN), _WINDOW_KEYS_MAX)
        self._request_bytes_min = IN_FLIGHT_BYTES_MAX // window_keys
        self.total_bytes = 0
        self._sizes: dict[Key, int] = {}

    def record(self, key: Key, size_bytes: int) -> None:
        """Record the size of a key's value."""
        self.total_bytes += size_bytes - self._sizes.get(key, 0)
        self._sizes[key] = size_bytes

    def estimate_bytes(self, key: Key) -> int:
        """What a request counts towards `IN_FLIGHT_BYTES_MAX`. The first keys count as large."""
        count = len(self._sizes)
        usual_bytes = self.total_bytes // count if count >= _SAMPLE_KEYS_MIN else LARGE_BYTES
        return max(self._sizes.get(key, usual_bytes), self._request_bytes_min)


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
        request.counts_in_metrics = False
        return request

    def read_majority(self, key: Key, until_s: float) -> KeyRequest[Siblings]:
        """A quorum read, which returns a locked state instead of waiting."""
        scope = RequestScope(until_s - self._ctx.clock_s())
        request = self._coordinator.get(key, self.quorums(key[:2])[0], scope)
        request.counts_in_metrics = False
        return request

    async def run_all(
        self,
        keys: Iterable[Key],
        make: Callable[[Key], AnyKeyRequest],
        on_success: Callable[[Key, Any], None] = lambda _key, _request: None,
        sizes: StoredSizes | None = None,
        *,
        stops_at_error: bool = True,
    ) -> dict[Key, DynamoError]:
        """Run a request for each key, and return the errors. It awaits every request it began."""
        left = deque(keys)
        ended = deque[AnyKeyRequest]()
        running: dict[Key, int] = {}  # the estimated size of each
        running_bytes = 0
        sizes = sizes or StoredSizes()
        errors: dict[Key, DynamoError] = {}
        has_ended = asyncio.Event()
        work = self._ctx.work_budget.new_share(_YIELD_S_MAX)
        slow_reads = asyncio.Semaphore(_SLOW_READS_MAX)
        owner = asyncio.current_task()

        def on_done(request: AnyKeyRequest) -> None:
            ended.append(request)
            has_ended.set()

        while running or (left and not (errors and stops_at_error)):
            while left and running_bytes < IN_FLIGHT_BYTES_MAX and not (errors and stops_at_error):
                try:
                    request = make(key := left.popleft())
                except DynamoError as error:
                    errors[key] = error.with_traceback(None)
                    continue
                request.owner = owner
                request.read_semaphore = slow_reads
                request.source = TASK_SOURCE.get()
                request.begin(on_done)
                running[key] = sizes.estimate_bytes(key)
                running_bytes += running[key]
                work.steps += _REQUEST_STEPS
                if work.is_pause_due:
                    await work.pause()
            if running:
                await has_ended.wait()
                has_ended.clear()
            while ended:
                request = ended.popleft()
                running_bytes -= running.pop(request.key)
                work.steps += _RESULT_STEPS + request.size_bytes // DECODED_BYTES_PER_STEP
                if ended and work.is_pause_due:
                    await work.pause()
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
        updates: Mapping[Key, Sequence[Operation]],
        until_s: float,
        on_applied: Callable[[Key, Any], None] = lambda _key, _request: None,
        sizes: StoredSizes | None = None,
    ) -> dict[Key, DynamoError]:
        """Run each key's `ReleaseLock` and writes, with retries. Returns the remaining errors."""
        left: Iterable[Key] = updates
        pause_s = 0.0
        while True:
            errors = await self.run_all(
                left,
                lambda key: self.update(key, updates[key], until_s),
                on_applied,
                sizes,
                stops_at_error=False,
            )
            # If a key has nothing to apply, a waiter unlocks it.
            left = {key: error for key, error in errors.items() if _has_writes(updates[key])}
            pause_s = next_backoff_s(pause_s, PAUSE_S_MIN, PAUSE_S_MAX)
            if not left or self._ctx.clock_s() + 2 * pause_s >= until_s:
                return left
            await asyncio.sleep(pause_s)


def _has_writes(update: Sequence[Operation]) -> bool:
    step, *writes = update
    return bool(writes) or (type(step) is ReleaseLock and step.applies_own_writes)

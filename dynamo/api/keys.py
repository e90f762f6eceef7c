"""Runs a multi-key request: in order for each key, and concurrently for different keys.

For example, the keys [a, b, a] form two lanes: indexes 0 and 2 for a, and index 1 for b. Requests 0
and 1 start together, and request 2 starts when request 0 has ended, unless both are grouped into
one update.

Nothing is atomic: each key succeeds or fails by itself. Running key requests share batches, and
each counts as one request for admission control.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Coroutine, Hashable, Iterator, Sequence
from typing import Any, Final, Generic, TypeAlias, TypeVar

from dynamo.api.client_source import ClientSource, current_client
from dynamo.api.fairness.delayed_writes import NOTICEABLE_DELAY_S
from dynamo.api.fairness.gate import AdmissionGate
from dynamo.api.fairness.key_windows import KeyWindow
from dynamo.api.fairness.scheduler import SEAT_S
from dynamo.api.fairness.waits import RequestWait, wait_of
from dynamo.api.fairness.workloads import AdmissionTicket
from dynamo.api.pipeline_order import PipelineOrder, PipelineOrderViolation
from dynamo.core.quorums.grace import latest_grace_start_s
from dynamo.core.support.work_units import DECODED_BYTES_PER_STEP
from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.requests.key_request import KeyRequest as KeyRequest
from dynamo.node.requests.sources import TASK_SOURCE
from dynamo.node.updates.request import AnyUpdateRequest, UpdateRequest
from dynamo.node.work_budget import WorkBudget, WorkShare

_T = TypeVar("_T")

Work: TypeAlias = KeyRequest[_T] | Coroutine[Any, Any, _T]
"""Awaitable work: a request for one key, or a coroutine for work that needs an asyncio task."""

Join: TypeAlias = Callable[[AnyUpdateRequest, Iterator[int], float], AnyUpdateRequest]
"""Groups an update with the following updates of its key, as `UpdateGrouper.combine_updates` does.

Its arguments are the update, the indexes of the key's unfinished requests (the update's own comes
first), and the seconds left.
"""

AT_ONCE_MAX: Final = 64
"""The default for how many keys of one request may be in flight."""

_RESERVED_FRACTION: Final = 1 / 8
"""No new write begins in this last fraction of a timeout, so that running writes can finish.

Otherwise a long pipeline would always begin a write just before the deadline, with no time to spare
for a slow commit.
"""

_SLOW_READS_AT_ONCE_MAX: Final = 8  # concurrent reads in tasks, for one request
_KEY_REQUEST_STEPS: Final = 16  # the `WorkBudget` cost of starting one key request


class MultiKeyRunner:
    """Runs the multi-key requests of all front ends, under admission control."""

    def __init__(
        self,
        gate: AdmissionGate,
        stopwatch_s: Callable[[], float],
        grace_s: float,
        work_budget: WorkBudget,
    ) -> None:
        self._gate = gate
        self._clock_s = asyncio.get_running_loop().time
        self._stopwatch_s = stopwatch_s
        self._grace_s = grace_s
        self._work_budget = work_budget

    def grace_start_s(self, key_count: int, timeout_s: float) -> float:
        """The `KeyRequest.first_step_began_s` for the keys of a request that begins now."""
        if key_count <= 1:
            return math.inf
        return latest_grace_start_s(self._stopwatch_s(), self._grace_s, timeout_s)

    async def run_requests(
        self,
        keys: Sequence[Hashable],
        work: Callable[[int, float], Work[_T]],
        timeout_s: float,
        *,
        is_read: Callable[[int], bool] = lambda _at: False,
        order: PipelineOrder | None = None,
        at_once: int = AT_ONCE_MAX,
        ticket: AdmissionTicket | None = None,
        join: Join | None = None,
        is_pipeline: bool = False,
        commands: Sequence[int] | None = None,
        fallback: Callable[[int, DynamoError], Coroutine[Any, Any, _T] | None] | None = None,
    ) -> list[_T | DynamoError]:
        """Run one request for each item of `keys`. Returns the result or the error of each.

        Args:
            keys: the key of each request; a key may occur several times.
            work: makes the request for an index of `keys`, given the seconds left. It is called
                just before that request starts.
            timeout_s: one timeout for all keys together. Work that has not begun in time fails
                with a `definite` error: it had no effect.
            is_read: whether an index is a read. Consecutive reads of a key share one result.
            order: keeps list pushes and publishes in the order of their pipeline; required if any
                request may do either. A request that would do so before the earlier ones have
                ended raises `PipelineOrderViolation`, and is retried after them.
            at_once: how many keys may be in flight.
            ticket: the admitted request. The default is the current request of the task's client.
            join: groups consecutive updates of a key into one write.
            is_pipeline: the client sent these as separate commands, so one can delay the next.
            commands: identifies the command of each index, if any command has several keys.
            fallback: may return work to run in place of a failed request, before its key's next.

        Raises:
            Overloaded: nothing was begun.
        """
        scheduler = self._gate.scheduler
        client = current_client()
        if ticket is None and client is not None and (ticket := client.ticket) is not None:
            # It was admitted before its body arrived, when it still counted as a single request.
            self._gate.require_room(ticket.workload.name, counted=1)
        if ticket is None or client is None or ticket is not client.ticket:
            client = None  # these keys are only a step of a request that has already started
        window = None
        if ticket and client and len(keys) > 1:
            window = KeyWindow(self._gate, ticket, client, len(keys), timeout_s)
        grace_start_s = self.grace_start_s(len(keys), timeout_s)
        share = self._work_budget.new_share(timeout_s)
        run = _MultiKeyRun(
            keys, work, is_read, order, join, timeout_s, grace_start_s, share, client, commands
        )
        run.fallback = fallback
        if client is not None and commands is not None:
            client.has_command_started = run.has_command_started
        progressed_s = self._clock_s()
        earlier_stall_s = 0.0
        if client is not None and client.wait is not None:
            earlier_stall_s = client.wait.stalled_s
        left = len(keys)
        ended = 0
        try:
            while left:
                allowed = wanted = min(left, at_once)
                stall_s = None
                if client is not None and is_pipeline:
                    now_s = self._clock_s()
                    _record_pipeline_delay(client, now_s - progressed_s, earlier_stall_s)
                    if ended:
                        progressed_s = now_s
                        client.progressed_s = now_s
                elif ended and client is not None and client.wait is not None:
                    client.wait.record_progress()
                if window is not None:
                    allowed = window.keys_at_once(wanted, run.wake)
                    if allowed < wanted:
                        stall_s = min(SEAT_S, window.left_s)
                if ticket is not None and len(keys) > 1:
                    # Keys that are held back still count, so that an overload leads to rejections.
                    weight = max(allowed, min(left, AT_ONCE_MAX))
                    scheduler.set_weight(ticket, weight, finished_keys=ended)
                ended = await run.step(wanted, allowed, stall_s)
                left -= ended
        finally:
            if ticket is not None and ticket.weight > 1:
                scheduler.set_weight(ticket, 1, finished_keys=ticket.weight - 1)
            if window is not None:
                window.close()
            if client is not None:
                client.has_command_started = None
            run.cancel()
        return run.results


class _MultiKeyRun(Generic[_T]):
    """One call of `MultiKeyRunner.run_requests`.

    A *lane* lists the indexes of one key's unfinished requests.
    """

    fallback: Callable[[int, DynamoError], Coroutine[Any, Any, _T] | None] | None = None

    def __init__(
        self,
        keys: Sequence[Hashable],
        work: Callable[[int, float], Work[_T]],
        is_read: Callable[[int], bool],
        order: PipelineOrder | None,
        join: Join | None,
        timeout_s: float,
        grace_start_s: float,
        work_counter: WorkShare,
        client: ClientSource | None,
        commands: Sequence[int] | None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._work = work
        self._is_read = is_read
        self._order = order
        self._join = join
        self._grace_start_s = grace_start_s
        # The request queues (lanes) of keys whose next request must wait before it pushes to a list
        # or publishes. The dict's key is that request's index.
        self._waiting_lanes: dict[int, list[int]] = {}
        self._deadline_s = self._loop.time() + timeout_s
        self._no_new_writes_s = max(timeout_s, 0) * _RESERVED_FRACTION
        self._work_counter = work_counter
        self._slow_read_slots = asyncio.Semaphore(_SLOW_READS_AT_ONCE_MAX)
        lanes: dict[Hashable, list[int]] = {}
        for at in reversed(range(len(keys))):
            lanes.setdefault(keys[at], []).append(at)
        self._ready_lanes = deque(sorted(lanes.values(), key=lambda lane: lane[-1]))
        self._running: dict[KeyRequest[_T] | asyncio.Task[_T], list[int]] = {}
        self._stalled: set[KeyRequest[_T] | asyncio.Task[_T]] = set()  # running, without a seat
        self._client = client
        self._commands = commands
        self._written_commands: set[int] = set()  # one of their writes may have had an effect
        self._unchecked_wait: RequestWait | None = None  # until it allows this step's writes
        self._ended_requests: deque[KeyRequest[_T] | asyncio.Task[_T]] = deque()
        self._wakeup: asyncio.Future[None] = self._loop.create_future()
        self.results: list[_T | DynamoError] = [DeadlineExceeded(definite=True)] * len(keys)

    async def step(self, at_once: int, seats: int, stall_s: float | None) -> int:
        """Start ready requests and collect results. Returns how many requests have ended.

        At most `at_once` requests run, and at most `seats` that have not stalled. The running
        requests count as stalled if none of them ends within `stall_s`.
        """
        at_once = min(at_once, seats + len(self._stalled))
        count = 0
        work_counter = self._work_counter
        self._unchecked_wait = None if self._client is None else self._client.wait
        while self._ready_lanes and len(self._running) < at_once and not work_counter.is_pause_due:
            work_counter.steps += _KEY_REQUEST_STEPS
            try:
                self._begin(lane := self._ready_lanes.popleft())
            except PipelineOrderViolation:
                count += self._hold_lane(lane)
            except DynamoError as error:
                count += self._finish(lane, error.with_traceback(None))
        if self._running and not self._ended_requests:
            self._wakeup = self._loop.create_future()
            timer = None if stall_s is None else self._loop.call_later(stall_s, self._on_stall)
            try:
                await self._wakeup
            finally:
                if timer is not None:
                    timer.cancel()
        while self._ended_requests and not work_counter.is_pause_due:
            request = self._ended_requests.popleft()
            if isinstance(request, KeyRequest):
                work_counter.steps += request.size_bytes // DECODED_BYTES_PER_STEP
            lane = self._running.pop(request)
            self._stalled.discard(request)
            if type(request) is UpdateRequest and request.members:
                count += self._finish_group(lane, request)
                continue
            try:
                count += self._finish(lane, request.result())
            except PipelineOrderViolation:
                count += self._hold_lane(lane)
            except DynamoError as error:
                if self.fallback is not None and (work := self.fallback(lane[-1], error)):
                    self._begin_task(lane, work)
                else:  # the traceback would keep the key's value in memory
                    count += self._finish(lane, error.with_traceback(None))
        await work_counter.pause()
        return count

    def _begin(self, lane: list[int]) -> None:
        at = lane[-1]
        left_s = self._deadline_s - self._loop.time()
        if left_s <= (0 if self._is_read(at) else self._no_new_writes_s):
            raise DeadlineExceeded(definite=True)
        if self._unchecked_wait is not None and not self._is_read(at):
            self._require_write_is_wanted(self._unchecked_wait, at)
        work = self._work(at, left_s)
        if isinstance(work, KeyRequest):
            work.is_timed = at % AT_ONCE_MAX == 0
            work.read_semaphore = self._slow_read_slots
            if len(lane) > 1 and self._join is not None and type(work) is UpdateRequest:
                work = self._join(work, reversed(lane), left_s)
            work.owner = asyncio.current_task()
            work.first_step_began_s = self._grace_start_s
            work.source = TASK_SOURCE.get()
            work.begin(self._on_done)
            self._running[work] = lane
        else:
            self._begin_task(lane, work)

    def _begin_task(self, lane: list[int], work: Coroutine[Any, Any, _T]) -> None:
        task = self._loop.create_task(work)
        task.add_done_callback(self._on_done)
        self._running[task] = lane

    def _require_write_is_wanted(self, wait: RequestWait, at: int) -> None:
        has_started = self._has_command_started_at(at)
        if error := wait.late_write_error(has_command_started=has_started):
            raise error
        if has_started and not wait.is_write_wanted():
            self._join = None  # a group would include the updates of later commands
        else:
            self._unchecked_wait = None

    def has_command_started(self, request: object) -> bool:
        """Whether another write of a running request's command has started."""
        for running, lane in self._running.items():
            if running is request:
                return self._has_command_started_at(lane[-1])
        return False

    def _has_command_started_at(self, at: int) -> bool:
        commands = self._commands
        if commands is None or self._client is None:
            return False
        if commands[at] in self._written_commands:
            return True
        wait = self._client.wait
        for request, lane in self._running.items():
            if self._is_read(lane[-1]) or (wait is not None and wait.is_waiting(request)):
                continue
            if isinstance(request, KeyRequest) and _had_no_effect(request.error):
                continue
            count = len(request.members) if type(request) is UpdateRequest else 0
            if any(commands[index] == commands[at] for index in lane[-max(count, 1) :]):
                return True
        return False

    def wake(self) -> None:
        """End the current `step`, even if no request has ended."""
        if not self._wakeup.done():
            self._wakeup.set_result(None)

    def _on_done(self, request: KeyRequest[_T] | asyncio.Task[_T]) -> None:
        self._ended_requests.append(request)
        if not self._wakeup.done():
            self._wakeup.set_result(None)

    def _on_stall(self) -> None:
        self._stalled.update(self._running)
        self.wake()

    def _finish_group(self, lane: list[int], group: AnyUpdateRequest) -> int:
        """Record the results of a group of updates, and return their number.

        If the group had no effect, its updates are queued again, and no further groups are formed.
        """
        if not group.members[0].is_over:
            self._join = None
            self._ready_lanes.appendleft(lane)
            return 0
        for member in group.members:
            try:
                result = member.result()
            except DynamoError as error:
                result = error.with_traceback(None)
            self._finish(lane, result, goes_on=member is group.members[-1])
        return len(group.members)

    def _finish(self, lane: list[int], result: _T | DynamoError, *, goes_on: bool = True) -> int:
        finished_indexes = [first := lane.pop()]
        while lane and self._is_read(first) and self._is_read(lane[-1]):
            finished_indexes.append(lane.pop())
        for at in finished_indexes:
            self.results[at] = result
        if self._commands is not None and not (self._is_read(first) or _had_no_effect(result)):
            self._written_commands.add(self._commands[first])
        if lane and goes_on:
            self._ready_lanes.appendleft(lane)
        if (order := self._order) is not None:
            is_failed_write = isinstance(result, DynamoError) and not self._is_read(first)
            for at in finished_indexes:
                order.record_end(at, is_failed_write=is_failed_write)
            self._release(order)
        return len(finished_indexes)

    def _hold_lane(self, lane: list[int]) -> int:
        """Suspend a key's requests until the next of them may push to a list or publish.

        If an earlier write of the pipeline has failed, that request fails instead. Returns how many
        requests have ended that way.
        """
        assert self._order is not None, "see `MultiKeyRunner.run_requests`"
        try:
            self._order.queue_for_retry(lane[-1])
        except DynamoError as error:
            return self._finish(lane, error.with_traceback(None))
        self._waiting_lanes[lane[-1]] = lane
        self._release(self._order)
        return 0

    def _release(self, order: PipelineOrder) -> None:
        if (at := order.take_next_to_resume()) is not None:
            self._ready_lanes.appendleft(self._waiting_lanes.pop(at))

    def cancel(self) -> None:
        """Cancel the requests that are still running."""
        for request in self._running:
            request.cancel()


def _record_pipeline_delay(client: ClientSource, waited_s: float, earlier_stall_s: float) -> None:
    """Record the time since a command of the batch last finished, or since the batch began."""
    if waited_s > NOTICEABLE_DELAY_S:
        wait = wait_of(client)
        wait.record_slow_request(waited_s)
        wait.record_stall(earlier_stall_s + waited_s)


def _had_no_effect(result: object) -> bool:
    return isinstance(result, DynamoError) and result.definite

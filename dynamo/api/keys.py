"""Runs the jobs of a request for many keys: in order for each key, side by side for different ones.

Nothing is atomic: each key fares as in a request of its own. Those at work share pages, and count
as one request each for admission.

What announces comes after what it announces: such a job, as the push of an id to a queue, begins
only when all earlier ones have ended, and not at all if a write among them has failed.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Hashable, Sequence
from typing import Any, Final, Generic, TypeAlias, TypeVar

from dynamo.api.admission import Admission
from dynamo.api.pace import Pace
from dynamo.core.steps import DECODED_BYTES_PER_STEP
from dynamo.errors import DeadlineExceeded, DynamoError, NotReady, Overloaded
from dynamo.node.requests.job import Job as Job

_T = TypeVar("_T")

Work: TypeAlias = Job[_T] | Coroutine[Any, Any, _T]
"""One job, or the steps of a request that needs a task. Either is awaited."""

AT_ONCE_MAX: Final = 64
"""Keys of one request that are at work, unless it says otherwise."""

_ALONE_AT_ONCE: Final = 8
_JOB_STEPS: Final = 16


def withheld() -> DynamoError:
    """The error of what announces, after a write that has failed."""
    return NotReady("an earlier write of its pipeline has failed; send both again")


class Keys:
    """Requests for many keys, at all doors."""

    def __init__(self, admission: Admission) -> None:
        self._admission = admission

    async def many(
        self,
        keys: Sequence[Hashable],
        work: Callable[[int, float], Work[_T]],
        timeout_s: float,
        *,
        is_read: Callable[[int], bool] = lambda _at: False,
        announcing: Collection[int] = (),
        at_once: int = AT_ONCE_MAX,
        admitted: int = 0,
    ) -> list[_T | DynamoError]:
        """The result or the error for each key, also if some fail.

        Args:
            keys: may repeat.
            work: of a place in `keys` and the seconds left. It is made when its turn has come.
            timeout_s: for all together. Work that has not begun by then fails definitely.
            is_read: of a place. Reads of a key that follow each other share the first's result.
            announcing: the places that come after all earlier ones.
            at_once: how many keys are at work.
            admitted: requests in flight that the door has counted for this one.

        Raises:
            Overloaded: nothing was begun.
        """
        admission = self._admission
        if admission.in_flight - admitted >= admission.limit:
            raise Overloaded("this node has too many requests in flight")
        run, left, counted = _Run(keys, work, is_read, announcing, timeout_s), len(keys), 0
        try:
            while left:
                more = max(min(left, at_once) - admitted, 0) - counted
                admission.begin(more)
                counted += more
                ended = await run.step(at_once)
                left -= ended
                admission.end(ended := min(ended, counted))
                counted -= ended
        finally:
            admission.end(counted)
            run.cancel()
        return run.results


class _Run(Generic[_T]):
    """One call of `Keys.many`. A *lane* has the places of one key that have no result yet."""

    def __init__(
        self,
        keys: Sequence[Hashable],
        work: Callable[[int, float], Work[_T]],
        is_read: Callable[[int], bool],
        announcing: Collection[int],
        timeout_s: float,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._work = work
        self._is_read = is_read
        self._announcing = announcing
        self._held: dict[int, list[int]] = {}  # lanes, by the place that waits for earlier ones
        self._first_open = 0
        self._first_failed_write = len(keys)
        self._open = DeadlineExceeded(definite=True)
        self._deadline_s = self._loop.time() + timeout_s
        self._pace = Pace()
        self._turns = asyncio.Semaphore(_ALONE_AT_ONCE)
        lanes: dict[Hashable, list[int]] = {}
        for at in reversed(range(len(keys))):
            lanes.setdefault(keys[at], []).append(at)
        self._ready = deque(sorted(lanes.values(), key=lambda lane: lane[-1]))
        self._running: dict[Job[_T] | asyncio.Task[_T], list[int]] = {}
        self._ended: deque[Job[_T] | asyncio.Task[_T]] = deque()
        self._woken: asyncio.Future[None] = self._loop.create_future()
        self.results: list[_T | DynamoError] = [self._open] * len(keys)

    async def step(self, at_once: int) -> int:
        """Begin what may begin, and take what has ended. Returns how many places that are."""
        count, pace = 0, self._pace
        while self._ready and len(self._running) < at_once and not pace.is_due:
            pace.steps += _JOB_STEPS
            try:
                self._begin(lane := self._ready.popleft())
            except DynamoError as error:
                count += self._finish(lane, error.with_traceback(None))
        if self._running and not self._ended:
            self._woken = self._loop.create_future()
            await self._woken
        while self._ended and not pace.is_due:
            one = self._ended.popleft()
            if isinstance(one, Job):
                pace.steps += one.size_bytes // DECODED_BYTES_PER_STEP
            lane = self._running.pop(one)
            try:
                count += self._finish(lane, one.result())
            except DynamoError as error:
                count += self._finish(lane, error.with_traceback(None))  # frames hold the value
        await pace.pause()
        return count

    def _begin(self, lane: list[int]) -> None:
        if (at := lane[-1]) in self._announcing:
            if at > self._first_failed_write:
                raise withheld()
            if at > self._first_open:
                self._held[at] = lane
                return
        if (left_s := self._deadline_s - self._loop.time()) <= 0:
            raise DeadlineExceeded(definite=True)
        work = self._work(at, left_s)
        if isinstance(work, Job):
            work.is_timed, work.turns = at % AT_ONCE_MAX == 0, self._turns
            work.owner = asyncio.current_task()
            work.begin(self._on_done)
            self._running[work] = lane
        else:
            task = self._loop.create_task(work)
            task.add_done_callback(self._on_done)
            self._running[task] = lane

    def _on_done(self, one: Job[_T] | asyncio.Task[_T]) -> None:
        self._ended.append(one)
        if not self._woken.done():
            self._woken.set_result(None)

    def _finish(self, lane: list[int], result: _T | DynamoError) -> int:
        before, first = len(lane), lane.pop()
        self.results[first] = result
        while lane and self._is_read(first) and self._is_read(lane[-1]):
            self.results[lane.pop()] = result
        if lane:
            self._ready.appendleft(lane)
        if self._announcing:
            if isinstance(result, DynamoError) and not self._is_read(first):
                self._first_failed_write = min(self._first_failed_write, first)
            self._release()
        return before - len(lane)

    def _release(self) -> None:
        """Let the first place without a result begin, if it was held."""
        results = self.results
        while self._first_open < len(results) and results[self._first_open] is not self._open:
            self._first_open += 1
        if lane := self._held.pop(self._first_open, None):
            self._ready.appendleft(lane)

    def cancel(self) -> None:
        """Nobody waits for what is still at work."""
        for one in self._running:
            one.cancel()

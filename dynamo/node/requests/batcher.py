"""The two ways of a job. All jobs of one turn of the loop are a *batch*, which needs no task.

A batch sends one message to each peer, and counts the answers in integers. It can only accept a key
or let it fall back. A job that falls back takes the slow path in a task (`reads/reader.py`,
`writes/writer.py`), which has a tally, stand-ins and hints, and makes every refusal. The job takes
over what the batch has sent and heard, so nothing is waited for twice, and no write is repeated.
"""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final

from dynamo.core.chunks.heads import roots_in
from dynamo.core.cluster.ring import Route
from dynamo.core.datatypes.operations import Update
from dynamo.core.datatypes.versions import pack
from dynamo.core.figures import Count, Figure
from dynamo.core.quorum import WriteQuorum
from dynamo.core.siblings import Heads
from dynamo.errors import CodecError, DynamoError, OutcomeUnknown, QuorumError
from dynamo.node.part import Part
from dynamo.node.requests.collections.member_reads import MemberReads
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.flushed import retry_flushed
from dynamo.node.requests.job import AnyJob, Reason
from dynamo.node.requests.observing import Observers
from dynamo.node.requests.reads.read_batches import ReadBatches
from dynamo.node.requests.reads.reader import Reader
from dynamo.node.requests.reads.searching import SessionSearch
from dynamo.node.requests.updates import ordered, updater
from dynamo.node.requests.writes.forwarding import WriteForwarder, coordinators_before, relayed_for
from dynamo.node.requests.writes.version_generator import Store, VersionGenerator
from dynamo.node.requests.writes.whole_contexts import WholeContexts
from dynamo.node.requests.writes.write import tally_of
from dynamo.node.requests.writes.write_batches import WriteBatches
from dynamo.node.requests.writes.writer import Writer

log = logging.getLogger(__name__)

BATCH_KEYS_MAX: Final = 256
"""So many writes take the event loop for about 10 ms."""

BATCHED_BYTES_MAX: Final = 16 * 2**10
"""A larger change gains nothing from a batch."""

COLD_S_MAX: Final = 0.25
"""How long a batch waits for a cold disk. On the slow path, a read can do without the own copy."""

LARGE_UPDATES_MAX: Final = 6


class Batcher(Part):
    """Begins and ends all jobs of a node."""

    def __init__(
        self,
        env: Environment,
        versions: VersionGenerator,
        contexts: WholeContexts,
        searching: SessionSearch,
        observers: Observers,
    ) -> None:
        self._env = env
        self._observers = observers
        self._bytes_max = min(BATCHED_BYTES_MAX, env.state_bytes_max)
        self._reads = ReadBatches(env, self._were_read, self._fall_back)
        self._writes = WriteBatches(env, versions, self._accept, self._fall_back)
        self._forwarding = WriteForwarder(env, self._accept, self._fall_back)
        self._reader = Reader(env, searching)
        self.members = MemberReads(env)
        self.writer = Writer(env, self._reader, self._writes, self._forwarding, contexts)
        self._open: list[AnyJob] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False
        self._batched = 0
        self._fallbacks = Counter[Reason]()

    def figures(self) -> Sequence[Figure]:
        def fallbacks(why: Reason) -> Count:
            meaning = f"keys that took the slow path because {why.value}"
            read: Callable[[], int] = partial(self._fallbacks.__getitem__, why)
            return Count(f"keys_declined_{why.name.lower()}", meaning, read)

        batched = Count(
            "keys_paged", "keys served in a batch, on the fast path", lambda: self._batched
        )
        return [batched, *map(fallbacks, Reason)]

    def begin(self, job: AnyJob) -> None:
        """Add a job to the batch of this turn."""
        job.began_s = self._env.stopwatch_s()
        if not self._open:
            self._env.loop.call_soon(self._begin_open)
        self._open.append(job)

    async def close(self) -> None:
        """End the jobs that take the slow path. Those that fall back later end at once."""
        self._is_closed = True
        for task in self._tasks:
            task.cancel()
        while self._tasks:
            await asyncio.wait(self._tasks)

    # -- batches -----------------------------------------------------------------------------------

    def _begin_open(self) -> None:
        jobs, self._open, fetcher = self._open, [], self._env.replica.fetcher
        self._observers.began(jobs)
        for start in range(0, len(jobs), BATCH_KEYS_MAX):
            batch = jobs[start : start + BATCH_KEYS_MAX]
            if fetcher.is_cold:
                keys, patient_s = [job.encoded for job in batch], self._env.loop.time() + COLD_S_MAX
                until_s = min(patient_s, *(job.deadline_s for job in batch))
                writes = any(job.change is not None for job in batch)
                fetcher.for_batch(keys, until_s, partial(self._serve, batch), indexed=writes)
            else:
                self._serve(batch)

    def _serve(self, batch: list[AnyJob]) -> None:
        reads: list[AnyJob] = []
        writes: list[AnyJob] = []
        for job in batch:
            if job.trace is not None:
                self._fall_back(job, Reason.TRACE)
            elif job.change is None:
                reads.append(job)
            elif self._is_for_here(job, job.change):
                (writes if type(job.change) is Store else reads).append(job)
        if reads:
            self._reads.begin(reads)
        if writes:
            self._writes.begin(writes)

    def _is_for_here(self, job: AnyJob, change: Store | Update) -> bool:
        """Whether this batch goes on with a write. If not, it is forwarded or falls back."""
        env, quorum = self._env, job.write
        route = env.view.route(job.encoded, quorum.n, sloppy=quorum.sloppy)
        is_coordinator, why = route.is_coordinator(env.me), None
        if _size_bytes(change) > self._bytes_max:
            why = Reason.LARGE
        elif job.forwarded is not None and (
            not is_coordinator or job.forwarded[1].epoch != route.epoch or relayed_for(job)
        ):
            why = Reason.PLACEMENT
        elif job.is_ordered or not is_coordinator:
            if before := coordinators_before(env.me, route):
                self._forwarding.begin(job, route, before[0])
                return False
            why = None if is_coordinator else Reason.PLACEMENT
        if why := why or _obstacle(route, quorum, change):
            self._fall_back(job, why)
            return False
        if not ordered.take_ballot(env, job):
            self._fall_back(job, Reason.TERM)
            return False
        job.route = route
        if isinstance(change, Store):
            job.sends_until_s = env.loop.time() + env.stragglers_s_max
        else:
            updater.begin_read(env, job)
        return True

    def _were_read(self, jobs: list[AnyJob]) -> None:
        reads, updates = [], []
        for job in jobs:
            change = job.change
            if job.known or (job.session if change is None else change.context):
                self._fall_back(job, Reason.CONTEXT)
            elif change is None:
                if self.members.answer_now(job):
                    reads.append(job)
                else:
                    self._fall_back(job, Reason.CHUNKS)
            elif not job.mode.is_stamped and self._may_settle(job):
                self._fall_back(job, Reason.EXPIRY)
            else:
                updates.append(job)
        if reads:
            self._accept(reads)
        if updates:
            self._begin_updates(updates)

    def _begin_updates(self, jobs: list[AnyJob]) -> None:
        """Those of large collections take about a millisecond each, so a turn has only a few."""
        if len(jobs) > LARGE_UPDATES_MAX:
            large = (at for at, job in enumerate(jobs) if roots_in(job.state))
            if stop := next(islice(large, LARGE_UPDATES_MAX, None), None):
                self._env.loop.call_soon(self._begin_updates, jobs[stop:])
                jobs = jobs[:stop]
        self._writes.begin(jobs)

    def _may_settle(self, job: AnyJob) -> bool:
        try:
            return updater.may_settle(self._env, job)
        except CodecError:  # the job finds that too
            return True

    def _accept(self, jobs: list[AnyJob]) -> None:
        self._batched += len(jobs)
        self._end(jobs)

    # -- slow path ---------------------------------------------------------------------------------

    def _fall_back(self, job: AnyJob, why: Reason) -> None:
        self._fallbacks[why] += 1
        job.task = task = self._env.loop.create_task(self._slow_path(job), name="job")
        self._tasks.add(task)
        task.add_done_callback(partial(self._ended_slow_path, job))
        if self._is_closed or job.on_done is None:
            task.cancel()

    async def _slow_path(self, job: AnyJob) -> None:
        try:
            await (self._reader.get(job) if job.change is None else self.writer.write(job))
            await self.members.answer(job)
        except DynamoError as error:
            job.error = error.with_traceback(None)  # whose frames hold the value
        except Exception as error:  # whatever it is, the request must hear of it
            job.error = error

    def _ended_slow_path(self, job: AnyJob, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            job.error = None if job.on_done is None else OutcomeUnknown("this node is stopping")
        for attempt in job.reading, job.writing:
            if attempt is not None:
                attempt.done.cancel()
        job.task = job.reading = job.writing = job.answer = None
        self._end([job])

    def _end(self, jobs: list[AnyJob]) -> None:
        if self._env.view.generations.known:
            retry_flushed(self._env.view.generations, jobs)
        for job in jobs:
            if job.term is not None:
                ordered.release(job)
            if job.error is None and (job.updated or job.return_state or job.session):
                self.writer.conclude(job)
        self._observers.ended(jobs)
        for job in jobs:
            on_done, job.on_done, job.account, job.is_over = job.on_done, None, None, True
            if on_done is None:
                job.error = None
                continue
            try:
                on_done(job)
            except Exception:  # the other jobs must still be told
                log.exception("the end of a request could not be handled")


def _obstacle(route: Route, quorum: WriteQuorum, change: Store | Update) -> Reason | None:
    if isinstance(change, Store):
        return Reason.CONTEXT if isinstance(change.context, Heads) else None
    if len(route.slots) < quorum.n or route.preference.sets or quorum.node_confirms:
        try:
            tally_of(route, quorum)
        except QuorumError:  # nothing is read for a write that would be refused
            return Reason.PLACEMENT
    return None


def _size_bytes(change: Store | Update) -> float:
    try:
        return len(change.value if isinstance(change, Store) else pack(change))
    except OverflowError:  # of a number; it must not fail the other jobs
        return math.inf

"""The read of a job that takes the slow path: it asks all replicas, and again if they have
changed.
"""

import asyncio

from dynamo.errors import DeadlineExceeded, PlacementPassed
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.job import AnyJob
from dynamo.node.requests.reads.read import CopyRemoved, Read
from dynamo.node.requests.reads.searching import SessionSearch


class Reader:
    """Reads for jobs. Raises `QuorumError` and `DeadlineExceeded`, both definite."""

    def __init__(self, env: Environment, searching: SessionSearch) -> None:
        self._env = env
        self._searching = searching

    async def get(self, job: AnyJob) -> None:
        """Finish a job that only reads. Its state then has all that its session knows."""
        if job.turns is None or job.has_read or job.reading is not None:
            await self.read(job, job.deadline_s)
        else:
            try:
                async with asyncio.timeout_at(job.deadline_s), job.turns:
                    await self.read(job, job.deadline_s)
            except TimeoutError:
                raise DeadlineExceeded(definite=True) from None
        if job.session is not None:
            job.state = await self._searching.complete(
                job.encoded, job.session, job.state, job.holders, job.deadline_s
            )

    async def read(self, job: AnyJob, until_s: float) -> None:
        """Give a job the merged state of the replicas that answer, unless a batch has done so."""
        env = self._env
        while not job.has_read:
            read = job.reading = job.reading or self._read_all(job)
            env.deadlines.add(read, until_s)
            try:
                job.state, job.has_read = await read.done, True
                job.primaries = read.primaries()
                job.holders = job.primaries if read.is_unanimous() else 0
            except CopyRemoved:
                if env.loop.time() >= until_s:
                    raise DeadlineExceeded(definite=True) from None
            except PlacementPassed:
                await env.catch_up(read.route, until_s)
            finally:
                env.deadlines.remove(read)
                job.reading = None

    def _read_all(self, job: AnyJob) -> Read:
        env, quorum = self._env, job.read
        route = env.view.route(job.encoded, quorum.n, sloppy=quorum.sloppy)
        notes = None if job.trace is None else job.trace.begin_read(env.me)
        read = Read(env, job.encoded, route, quorum, notes, job.ballot)
        job.account = read.account
        read.start()
        return read

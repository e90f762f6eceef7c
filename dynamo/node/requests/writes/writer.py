"""The write of a job that takes the slow path, be it a put, a touch or an update.

A write is coordinated by a primary of its key, because its new version continues from the primary's
copy; other nodes forward it to one. If no primary can be reached, the node that received the write
coordinates it under a new actor (`version_generator.py`). A batch may have taken the first steps.
"""

import math

from dynamo.core.backoff import next_pause_s
from dynamo.core.chunks.forest import Unfinished
from dynamo.core.chunks.heads import roots_in
from dynamo.core.codec import clock_of, decode_clock, decode_siblings, decode_value
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorum import ReadQuorum, WriteQuorum
from dynamo.core.siblings import Context, Heads
from dynamo.errors import (
    BadRequest,
    ChunksMissing,
    CodecError,
    DeadlineExceeded,
    DynamoError,
    OutcomeUnknown,
    Outranked,
    QuorumError,
)
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.job import AnyJob
from dynamo.node.requests.reads.reader import Reader
from dynamo.node.requests.reads.searching import home_of
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.updates import ordered, updater
from dynamo.node.requests.writes.forwarding import WriteForwarder, coordinators_before, relayed_for
from dynamo.node.requests.writes.version_generator import Store
from dynamo.node.requests.writes.whole_contexts import WholeContexts
from dynamo.node.requests.writes.write import tally_of
from dynamo.node.requests.writes.write_batches import WriteBatches, stored_bytes


class Writer:
    """Coordinates or forwards the writes of jobs. For errors see `Coordinator.put`."""

    def __init__(
        self,
        env: Environment,
        reader: Reader,
        batches: WriteBatches,
        forwarding: WriteForwarder,
        contexts: WholeContexts,
    ) -> None:
        self._env = env
        self._reader = reader
        self._batches = batches
        self._forwarding = forwarding
        self._contexts = contexts

    async def write(self, job: AnyJob) -> None:
        """Finish a job that changes its key."""
        if job.forwarded is None:
            await self._forward_or_coordinate(job)
            return
        if job.route is None:  # again, as the job began after the request had arrived
            self._env.epochs.check(job.forwarded[1])
        try:
            if (sender := relayed_for(job)) is not None:
                await self._forwarding.relay(job, self._batches.route_of(job), sender)
            else:
                await self._forward_or_coordinate(job)
        finally:
            if job.trace is not None and job.task is not None and not job.task.cancelling():
                # If the answer came too late for the peer, a stored write would seem unknown.
                await job.trace.whole((self._env.loop.time() + job.deadline_s) / 2)

    async def _forward_or_coordinate(self, job: AnyJob) -> None:
        may_forward = job.forwarded is None or job.is_ordered
        pause_s = 0.0
        while True:
            try:
                if not (may_forward and await self._forward(job)):
                    await self._coordinate(job)
                return
            except Outranked as error:
                await ordered.begin_again(self._env, job, error, pause_s)
            pause_s = next_pause_s(pause_s, ordered.PAUSE_S_MIN, ordered.PAUSE_S_MAX)

    async def _forward(self, job: AnyJob) -> bool:
        """Returns whether another node has coordinated the write."""
        env, change, route = self._env, job.change, job.route
        if route is None:
            route, bytes_max = self._batches.route_of(job), env.state_bytes_max
            is_for_here = route.is_coordinator(env.me) and not job.is_ordered
            if isinstance(change, Store):
                if len(change.value) > bytes_max and env.view.peers():
                    raise BadRequest(
                        f"the object has {len(change.value)} bytes, the most that can be sent"
                        f" between nodes is {bytes_max}"
                    )
            elif not is_for_here and (size := len(pack(change))) > bytes_max:
                raise BadRequest(f"the update has {size} bytes, the most is {bytes_max}")
            if is_for_here:
                return False
        elif job.answer is None:  # a batch has begun to coordinate it
            return False
        if not await self._forwarding.forward(job, route):
            would_outbid = job.mode.needs_term and env.terms.held(job.encoded) is None
            return would_outbid and await self._forwarding.detour(job, self._batches.route_of(job))
        if job.return_state and not job.written:  # it was too large for the answer
            n, sloppy = job.write.n, job.write.sloppy
            read = ReadQuorum(n=n, r=n - job.write.needed + 1, sloppy=sloppy)
            try:
                job.state = await updater.read_again(job, read, job.deadline_s)
            except DynamoError as error:
                raise _doubt(job, "the write is stored, but its key cannot be read") from error
        return True

    async def _coordinate(self, job: AnyJob) -> None:
        try:
            await self._read_and_store(job)
        except DynamoError as error:
            error.definite |= not isinstance(job.change, Store) and job.minted_by is None
            raise
        if job.updated is not None and job.updated.has_won:
            await updater.confirm(self._env, job, self._store)

    async def _read_and_store(self, job: AnyJob) -> None:
        try:
            if isinstance(job.error, ChunksMissing | Unfinished):  # `_store` meets it again
                job.error = None
            if job.error is not None:  # of a batch that had only this job
                job.result()
            if job.writing is None:
                await self._prepare(job)
            await self._store(job)
        except ordered.Unreplicated as unreplicated:
            await self._batches.replicate(job, unreplicated.found)
            raise

    async def _prepare(self, job: AnyJob) -> None:
        """Get what the new state is made of, besides the own copy."""
        env, change = self._env, job.change
        if isinstance(change, Store):
            change.context = await self.whole(
                job.encoded, change.context, job.write, job.deadline_s
            )
            job.sends_until_s = math.inf
            return
        if not job.sends_until_s:
            self._check_route(job.encoded, job.write, job.trace)
            await ordered.await_ballot(env, job)
            updater.begin_read(env, job)
        until_s = min(job.deadline_s, job.sends_until_s)
        await self._reader.read(job, until_s)
        await updater.read_before(env, job, until_s)
        if updater.may_settle(env, job):
            await updater.settle(env, job, until_s)

    async def _store(self, job: AnyJob) -> None:
        """Begin a write unless a batch has, and wait for its quorum."""
        env, fetcher, is_detached = self._env, self._env.replica.fetcher, False
        while job.writing is None:
            until_s = min(job.deadline_s, job.sends_until_s)
            if env.replica.space.is_near:
                await env.replica.space.waited(stored_bytes(job), until_s)
            # The own copy is read off the loop if it is cold or large, just before it is changed.
            if fetcher.would_wait(job.encoded) and not await fetcher.fetched(
                [job.encoded], until_s
            ):
                raise DeadlineExceeded(definite=True)
            job.sends_until_s = min(job.sends_until_s, env.loop.time() + env.stragglers_s_max)
            try:
                self._batches.begin_slow_path(job, is_detached=is_detached)
                break
            except (ChunksMissing, Unfinished) as obstacle:
                job.updated = job.minted_by = None
                is_detached = await self._overcome(job, obstacle, until_s)
        await self._batches.until_met(job)

    async def _overcome(
        self, job: AnyJob, obstacle: ChunksMissing | Unfinished, until_s: float
    ) -> bool:
        """Prepare the next attempt on a large collection. Returns whether it must be detached."""
        forests, key, roots = self._env.forests, job.encoded, roots_in(job.state)
        if isinstance(obstacle, Unfinished):
            await forests.finish(key, obstacle, until_s)
            return False
        can_spare = self._batches.can_spare_own_copy(job)
        try:
            return not await forests.catch_up(key, roots, obstacle, until_s, can_spare=can_spare)
        except ChunksMissing:  # perhaps those of a detached write that no node has stored
            self._batches.forget_detached(job)
            raise

    def conclude(self, job: AnyJob) -> None:
        """The last step of a write that has met its quorum, on either way."""
        if (updated := job.updated) is not None:
            job.results, job.clock = updated.results, clock_of(job.written)
            if updated.due_ms is not None and self._env.time.now_ms() > updated.due_ms:
                job.error = _doubt(
                    job, "it was stored too late: the old expiry had passed, or a claim took 3 s"
                )
                return
        if job.return_state and job.written:
            try:
                job.state = decode_siblings(job.written)
                for _, value in job.state.dots():
                    decode_value(value)
            except CodecError:  # which would mean that nothing was stored
                job.error = _doubt(
                    job, "the write is stored, but the state after it makes no sense"
                )
                return
        if job.session is not None and (job.return_state or job.clock):
            clock = job.state.clock() if job.return_state else decode_clock(job.clock)
            if job.acks:
                home = home_of(self._env.view, job.encoded)
                job.session.wrote(job.encoded, clock, self._sure_primaries(job), home)
            else:
                job.session.wrote(job.encoded, clock, 0)

    def _sure_primaries(self, job: AnyJob) -> int:
        """How many primaries surely have a write that met its quorum."""
        view, quorum = self._env.view, job.write
        preference = view.preference_list(job.encoded, quorum.n)
        if preference.sets:  # the partition moves, and the quorum may be met in the set that goes
            return 0
        others = len({view.me, *view.peers()}.difference(preference.primaries))
        return max(quorum.needed - others if quorum.sloppy else quorum.needed, quorum.pw, 0)

    def check_reachable(self, key: Key, quorum: WriteQuorum, trace: Trace | None) -> None:
        """Check that enough nodes can be reached for a write, if this node would coordinate it.

        Writes that would be forwarded are not checked, because the other node may reach more.

        Raises:
            QuorumError: too few nodes can be reached; definite.
        """
        me, encoded = self._env.me, encode_key(key)
        route = self._env.view.route(encoded, quorum.n, sloppy=quorum.sloppy)
        if route.is_coordinator(me) or not coordinators_before(me, route):
            self._check_route(encoded, quorum, trace)

    def _check_route(self, key: bytes, quorum: WriteQuorum, trace: Trace | None) -> None:
        try:
            tally_of(self._env.view.route(key, quorum.n, sloppy=quorum.sloppy), quorum)
        except QuorumError:
            if trace is not None:
                trace.begin_write(self._env.me)
            raise

    async def whole(
        self, key: bytes, context: Context, quorum: WriteQuorum, deadline_s: float
    ) -> Context:
        """A client's context with the dots that it leaves out, if it names only `Heads`."""
        if not isinstance(context, Heads):
            return context
        env = self._env
        slots = env.view.route(key, quorum.n, sloppy=quorum.sloppy).slots
        timeout_s = min(env.replica_timeout_s, max(deadline_s - env.loop.time(), 0.0))
        return await self._contexts.whole(key, context, slots, timeout_s)


def _doubt(job: AnyJob, reason: str) -> OutcomeUnknown:
    doubt = OutcomeUnknown(reason)
    doubt.acks = job.acks
    return doubt

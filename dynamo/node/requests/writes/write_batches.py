"""Gives writes their dots, stores them and sends them. Those of a batch share one commit.

If all primaries can be reached and any W of them will do, a batch sends one message to each and
counts their answers. At the first failure or deadline it makes a `Write` for each key, tells it
the answers so far, and leaves stand-ins, hints and errors to that. So a write that has begun is
never made again. If a batch cannot begin, nothing was stored, and each job finds its own error.
"""

import logging
from functools import partial

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import encode_siblings
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import NodeId
from dynamo.core.needs import fewest, needs_of
from dynamo.core.quorum import WriteQuorum
from dynamo.core.siblings import Siblings
from dynamo.core.tally import QuorumVerdict, Tally
from dynamo.errors import DeadlineExceeded, DynamoError, PlacementPassed
from dynamo.node.peers.put_batches import BATCH_BYTES_MAX, each_reply
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.job import Accept, AnyJob, FallBack, Reason
from dynamo.node.requests.tracing import Replies, untraced_account
from dynamo.node.requests.updates import ordered, updater
from dynamo.node.requests.writes.version_generator import Store, VersionGenerator
from dynamo.node.requests.writes.write import Write
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.replicas import KEYS_MAX, ReplicaPut, ReplicaPuts, if_any
from dynamo.storage.objects import Update

log = logging.getLogger(__name__)


def stored_bytes(job: AnyJob) -> int:
    """About how much a write adds to its coordinator's disk: a copy, and perhaps a hint."""
    change = job.change
    return 2 * (len(change.value) if isinstance(change, Store) else len(pack(change)))


class WriteBatches:
    """Makes the writes that this node coordinates, for batches and for the slow path."""

    def __init__(
        self, env: Environment, versions: VersionGenerator, accept: Accept, fall_back: FallBack
    ) -> None:
        self.env = env
        self.accept = accept
        self.fall_back = fall_back
        self._versions = versions
        self._bytes_max = min(BATCH_BYTES_MAX, env.state_bytes_max)

    def route_of(self, job: AnyJob) -> Route:
        """The nodes that a write goes to now."""
        return self.env.view.route(job.encoded, job.write.n, sloppy=job.write.sloppy)

    # -- batches -----------------------------------------------------------------------------------

    def begin(self, jobs: list[AnyJob]) -> None:
        """Begin the writes of a batch."""
        env, fetcher, now_s = self.env, self.env.replica.fetcher, self.env.loop.time()
        # A full disk still takes deletes, so they must not share a commit with other writes.
        is_full, may_wait = len(jobs) > 1 and not env.replica.has_room, fetcher.is_needed
        if (space := env.replica.space).is_near and not is_full:
            is_full = space.would_wait(sum(map(stored_bytes, jobs)))
        batch: list[tuple[AnyJob, Route, int | Write]] = []
        view, last = env.view, None
        for job in jobs:
            route, quorum = job.route, job.write
            if route is None or (job.has_read and not view.still_goes_by(route)):
                route = job.route = self.route_of(job)
            if now_s >= job.deadline_s or now_s >= job.sends_until_s or job.on_done is None:
                self.fall_back(job, Reason.LATE)
            elif is_full or (may_wait and fetcher.would_wait(job.encoded)):
                self.fall_back(
                    job, Reason.LARGE if fetcher.size_bytes(job.encoded) else Reason.DISK
                )
            elif not (route.is_coordinator(env.me) and self._own_copy_counts(job)):
                self.fall_back(job, Reason.PLACEMENT)
            else:
                preference = route.preference
                is_whole = route.slots is preference.slots and not preference.sets
                if is_whole and quorum is not last:  # most jobs of a batch need the same
                    last, enough = quorum, fewest(needs_of(quorum, (), (), preference.machines))
                if is_whole and enough and enough[1] is None and enough[0] <= len(route.slots):
                    batch.append((job, route, enough[0]))
                    continue
                try:
                    batch.append((job, route, self.attempt(job, route)))
                except DynamoError:
                    self.fall_back(job, Reason.PLACEMENT)
        if batch:
            self._commit(batch)

    def _commit(self, batch: list[tuple[AnyJob, Route, int | Write]]) -> None:
        """Each job comes with the answers that it needs, or with a `Write` that counts them."""
        sent, unwritten = [_Sent(self)], []
        started: list[Write | _Sent] = []
        changes = [self._change_of(job) for job, _, _ in batch]
        try:
            states = self._versions.change_own_copies(changes, partial(self._stored, started))
        except Exception as error:
            states = []
            if len(batch) == 1:  # to try again would load a node that has too much to do
                batch[0][0].error = error
        for job, _, _ in batch[len(states) :]:
            self.fall_back(job, Reason.FAILED)
        for (job, route, needed), state in zip(batch, states, strict=False):
            job.written, size_bytes = state, len(job.encoded) + len(state)
            has_won = job.updated is not None and job.updated.has_won
            ordered.note_written(job)
            if not state or job.is_final:
                unwritten.append(job)
            elif isinstance(needed, Write):
                started.append(self._start(job, needed, self.env.me))
                self.fall_back(job, Reason.PLACEMENT)
            elif has_won or size_bytes > self._bytes_max:
                started.append(self._start(job, self.attempt(job, route), self.env.me))
                self.fall_back(job, Reason.CLAIM if has_won else Reason.LARGE)
            else:
                room_bytes = self._bytes_max - sent[-1].size_bytes
                if len(sent[-1].jobs) == KEYS_MAX or size_bytes > room_bytes:
                    sent.append(_Sent(self))
                sent[-1].add(job, route, needed, size_bytes)
        started += [some.send() for some in sent if some.jobs]
        if unwritten:
            self.accept(unwritten)

    def _own_copy_counts(self, job: AnyJob) -> bool:
        """If not, this node is sent the write as other replicas are, and may refuse it."""
        return not job.ballot or self.env.terms.acceptor.knows_promises(job.encoded)

    def _change_of(self, job: AnyJob) -> tuple[bytes, Update]:
        if isinstance(job.change, Store):
            return job.encoded, partial(self._versions.state_after, job.change)
        return job.encoded, partial(updater.apply, self.env, job)

    def _stored(self, started: list["Write | _Sent"], error: DynamoError | None) -> None:
        outcome = self.env.replica.outcome(error)
        for one in started:
            one.on_reply(self.env.me, outcome)

    # -- slow path ---------------------------------------------------------------------------------

    def begin_slow_path(self, job: AnyJob, *, is_detached: bool = False) -> None:
        """Begin a write from the own copy, or else detached. `until_met` follows in this turn."""
        env, versions = self.env, self._versions
        if env.loop.time() >= min(job.deadline_s, job.sends_until_s):
            raise DeadlineExceeded(definite=True)
        job.route = route = self.route_of(job)
        write, change = self.attempt(job, route), self._change_of(job)
        started: list[Write | _Sent] = []
        has_copy = route.is_coordinator(env.me) and not is_detached
        states = has_copy and versions.change_own_copies([change], partial(self._stored, started))
        if states:
            job.written = states[0]
        elif isinstance(job.change, Store):
            job.written = versions.detached(job.change, write.check)
        else:
            job.written = versions.change_detached(*change, write.check)
        ordered.note_written(job)
        if not job.written or job.is_final:
            return
        if states and self._own_copy_counts(job):
            started.append(self._start(job, write, env.me))
        else:
            self._start(job, write, None)

    def can_spare_own_copy(self, job: AnyJob) -> bool:
        """Whether the other primaries in reach are enough for a write."""
        route = self.route_of(job)
        others = [
            slot for slot in route.slots if slot.node != self.env.me and not slot.stands_in_for
        ]
        tally = Tally(job.write, others, route.preference.sets, route.preference.machines)
        return tally.verdict is not QuorumVerdict.LOST

    def forget_detached(self, job: AnyJob) -> None:
        """Let the next write of a key build on none of the earlier detached ones."""
        self._versions.forget(job.encoded)

    async def replicate(self, job: AnyJob, found: Siblings) -> None:
        """Bring the state that an update has found to a majority, under the update's stamp."""
        if self.env.loop.time() >= min(job.deadline_s, job.sends_until_s):
            raise DeadlineExceeded(definite=True)
        job.written, job.minted_by = encode_siblings(found), None
        self._start(job, self.attempt(job, self.route_of(job)), None)
        await self.until_met(job)
        job.replicated = job.stamp, found.clock()

    async def until_met(self, job: AnyJob) -> None:
        """Wait for the quorum of a write that has begun. For errors see `Coordinator.put`."""
        env, is_first = self.env, True
        try:
            while (write := job.writing) is not None:
                env.deadlines.add(write, job.deadline_s)
                try:
                    await write.done
                    job.acks = write.acks
                    break
                except PlacementPassed:
                    is_first = False
                finally:
                    env.deadlines.remove(write)
                # The replicas have changed. The new ones get the same state, with the same dot.
                await env.catch_up(write.route, min(job.deadline_s, job.sends_until_s))
                self._start(job, self.attempt(job, self.route_of(job)), None)
        except DynamoError as error:
            is_nowhere = is_first and error.definite
            error.definite = is_nowhere and self._versions.take_back(job.encoded, job.written)
            raise
        if job.writing and job.trace is not None:
            job.trace.write_is_met()

    def attempt(self, job: AnyJob, route: Route) -> Write:
        """The write with one placement, not started yet.

        Raises:
            QuorumError: too few nodes can be asked; definite.
        """
        env = self.env
        notes = None if job.trace is None else job.trace.begin_write(env.me)
        check_room, until_s = env.replica.check_room, job.sends_until_s
        write = Write(
            env, job.encoded, route, job.write, self._stand_ins, check_room, until_s, notes
        )
        job.account = write.account
        return write

    def _start(self, job: AnyJob, write: Write, stored_by: NodeId | None) -> Write:
        job.writing = write
        try:
            write.start(job.written, stored_by=stored_by, stamp=job.stamp)
        except Exception:  # the other writes of a batch must still be sent; this has its deadline
            log.exception("a write could not be sent")
        return write

    def _stand_ins(self, key: bytes, quorum: WriteQuorum) -> list[NodeId]:
        view = self.env.view
        stand_ins = view.preference_list(key, quorum.n).stand_ins if quorum.sloppy else ()
        return [node for node in stand_ins if node in view.reachable]


class _Sent:
    """Writes of one epoch that fit into one message to each primary, and the answers to them."""

    def __init__(self, batches: WriteBatches) -> None:
        self._batches = batches
        self.jobs: list[tuple[AnyJob, Route]] = []
        self.size_bytes = 0
        self._left: list[int] = []  # the answers that each job still needs
        self._asked: dict[NodeId, list[int]] = {}  # the places of a node's jobs
        self._replies: Replies = {}
        self._writes: list[Write] = []  # once they have taken over

    def add(self, job: AnyJob, route: Route, needed: int, size_bytes: int) -> None:
        asked, at = self._asked, len(self.jobs)
        for node, _ in route.slots:
            if node in asked:
                asked[node].append(at)
            else:
                asked[node] = [at]
        self.jobs.append((job, route))
        self._left.append(needed)
        self.size_bytes += size_bytes
        job.acks = needed

    def send(self) -> "_Sent":
        env, epoch = self._batches.env, self.jobs[0][1].epoch
        keys, states = [job.encoded for job, _ in self.jobs], [job.written for job, _ in self.jobs]
        stamps = if_any([job.stamp for job, _ in self.jobs])
        self._sent_s = env.stopwatch_s()
        env.deadlines.add(self, min([job.deadline_s for job, _ in self.jobs]))
        for node, places in self._asked.items():
            if node == env.me:
                continue
            request: ReplicaPut | ReplicaPuts = ReplicaPut(
                keys[places[0]], states[places[0]], "", epoch, stamps[places[0]] if stamps else b""
            )
            if len(places) > 1:
                request = ReplicaPuts(
                    [keys[at] for at in places],
                    [states[at] for at in places],
                    epoch,
                    stamps and [stamps[at] for at in places],
                )
            env.send(node, request, env.replica_timeout_s, self.on_reply)
        return self

    def on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        env, places, left = self._batches.env, self._asked[node], self._left
        if self._writes or type(reply) is not Done:
            self._hand_over(Reason.FAILED)
            for at, own in zip(places, each_reply(reply, len(places)), strict=True):
                self._writes[at].on_reply(node, own)
            return
        self._replies[node] = reply, env.stopwatch_s()
        if len(self._replies) == len(self._asked):
            env.deadlines.remove(self)
        met = []
        for at in places:
            left[at] -= 1
            if not left[at]:
                job, route = self.jobs[at]
                job.account = partial(
                    untraced_account, env.me, self._sent_s, route.slots, {}, self._replies
                )
                met.append(job)
        if met:
            self._batches.accept(met)

    def expire(self) -> None:
        """The time of a job is up. Alone, each has its own deadline."""
        self._hand_over(Reason.LATE)

    def _hand_over(self, why: Reason) -> None:
        """Also writes that have met their quorums go on, so that they reach N nodes."""
        if self._writes:
            return
        self._batches.env.deadlines.remove(self)
        for (job, route), left in zip(self.jobs, self._left, strict=True):
            write = self._batches.attempt(job, route)
            write.take_over(job.written, self._sent_s, self._replies, job.stamp)
            self._writes.append(write)
            if left > 0:
                job.writing = write
                self._batches.fall_back(job, why)
            else:
                write.done.set_result(None)

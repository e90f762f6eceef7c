"""Runs several linearizable commands on one key as one update, with one read and one write.

A *group* is an update whose operations are those of its *members*, as in a MULTI. Its members are
the commands of a pipeline, or the updates that begin in one event loop iteration or have waited for
the same read. A group may be forwarded, and become a member of another group at its coordinator.

Example: while a coordinator reads a counter for one INCR, three more arrive. They wait until that
read has ended. Then they read once, add 3, write once, and are answered with 2, 3 and 4.

1. Each member has begun before the group's read, and ends after its write. So all can take effect
   at the group's place in the order of the key, one after the other.
2. A group has the earliest deadline of its members, and the limits of one update. The size of its
   key is checked once, after the last member.
3. A group is refused without effect whenever a member might get a different result on its own: at
   any limit (`core/datatypes/updates.py`, `script_runner.py`), if space is short (`writer.py`), or
   if a client has cancelled (`request.py`). Operations that can abort their update join no group.
4. After any error without effect, each member runs alone. So a client is never refused because of
   another client's command. After any other outcome no member runs again, so none takes effect
   twice.

Correctness does not depend on waiting for the earlier read. Waiting only makes groups larger.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from operator import attrgetter
from typing import Final

from dynamo.core.datatypes.operations import GroupUpdate, can_be_grouped
from dynamo.core.quorums.quorum import majority
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.paxos.modes import UpdateMode
from dynamo.node.requests.batcher import Batcher
from dynamo.node.requests.observers import RequestObservers
from dynamo.node.updates.request import AnyUpdateRequest, UpdateRequest
from dynamo.node.updates.updater import quorums_for_update

OPERATIONS_MAX: Final = 64
"""The most operations that are combined into one update of a key.

It is kept low because one timeout leaves the outcomes of all of them unknown.
"""

WAIT_S_MAX: Final = 0.02
"""The longest that an update waits for an earlier update's read of the same key.

Updates that have waited for the same read are then combined into one.
"""

DEADLINES_APART_S_MAX: Final = 0.05
"""The most by which deadlines in one group of updates may differ. The group uses the earliest."""

_ORDERED: Final = UpdateMode.ORDERED


class UpdateGrouper:
    """Combines updates of one key into groups, and hands each its result. Keys are encoded.

    Attributes:
        reading: by key, the latest ordered update whose read a batch has started.
            `resume_waiting_updates` removes the entry.
    """

    def __init__(
        self, ctx: NodeContext, view: ClusterView, batcher: Batcher, observers: RequestObservers
    ) -> None:
        self.reading: dict[bytes, AnyUpdateRequest] = {}
        self._ctx = ctx
        self._view = view
        self._batcher = batcher
        self._observers = observers
        self._waiting: dict[bytes, tuple[list[AnyUpdateRequest], asyncio.TimerHandle]] = {}

    def group_by_key(self, requests: list[AnyUpdateRequest]) -> list[AnyUpdateRequest]:
        """Group a batch's updates by key. Returns the groups and single updates to start now.

        The updates that are left out are members of a returned group, or wait for a running read.
        """
        begun: list[AnyUpdateRequest] = []
        by_key: dict[bytes, list[AnyUpdateRequest]] = {}
        for request in requests:
            by_key.setdefault(request.encoded, []).append(request)
        for key, of_key in by_key.items():
            if len(of_key) == 1 and key not in self.reading:
                begun += of_key
                continue
            joining: list[AnyUpdateRequest] = []
            for request in of_key:
                if not self._may_join(request):
                    begun.append(request)
                elif key in self.reading and not request.has_waited:
                    self._wait(request)
                else:
                    joining.append(request)
            for members in self._split(joining):
                begun.append(self._group_of(members) if len(members) > 1 else members[0])
        return begun

    def combine_updates(
        self, first: AnyUpdateRequest, later: Iterable[AnyUpdateRequest]
    ) -> AnyUpdateRequest:
        """Combine `first` with the `later` updates of its key, up to the limits of one group.

        Returns the group, or `first` if no update can join it. Nothing is started. If the group
        finishes without completing its members, it had no effect, and the caller runs them one by
        one.
        """

        def joining() -> Iterator[AnyUpdateRequest]:
            for requests in ([first], later):
                for request in requests:
                    if not self._may_join(request, is_begun=False):
                        return
                    yield request

        if len(members := next(self._split(joining()), [])) < 2:
            return first
        group = self._group_of(members)
        group.is_pipeline = True
        return group

    def resume_waiting_updates(self, key: bytes) -> None:
        """Resume the updates that are waiting for the running read of a key."""
        self.reading.pop(key, None)
        if key in self._waiting:
            requests, timer = self._waiting.pop(key)
            timer.cancel()
            self._batcher.resume(requests)

    def finish_group(self, group: AnyUpdateRequest) -> None:
        """Give each update that was combined into `group` its result.

        If the group was refused without effect, each of its updates is run again alone.
        """
        members = group.members
        reply_trace = group.reply_trace
        group.reply_trace = None
        if group.on_done is None:  # nobody waits for this pipeline
            return
        if getattr(group.error, "definite", False):
            if not group.is_pipeline:
                for member in members:
                    member.is_alone = True
                self._batcher.resume(members)
            return
        start = 0
        for member in members:
            stop = start + len(member.change.operations)
            member.results = group.results[start:stop]
            start = stop
            member.acks = group.acks
            member.clock = group.clock
            member.reply_trace = reply_trace
            member.primary_acks = group.primary_acks
            if group.error is not None:
                member.error = copy(group.error)  # callers modify the error that they get
            if group.is_pipeline:
                member.on_done = _ignore
                member.began_s = group.began_s
                member.owner = group.owner
                member.source = group.source
        if group.is_pipeline:
            self._ctx.counters.updates_pipelined += len(members)
            self._observers.record_begin(members)
        else:
            self._ctx.counters.updates_grouped += len(members)
        self._batcher.finish_requests(members)

    def _may_join(self, request: AnyUpdateRequest, *, is_begun: bool = True) -> bool:
        update = request.change
        sender = request.forwarded
        view = self._view
        return (
            request.mode is _ORDERED
            and not (request.is_alone or (is_begun and request.on_done is None))
            and request.trace is None
            and not (request.session or request.known or update.context or update.is_atomic)
            and not (sender and (sender.is_relay or sender.message.epoch != view.ring.epoch))
            and can_be_grouped(update.operations)
        )

    def _wait(self, request: AnyUpdateRequest) -> None:
        if (key := request.encoded) not in self._waiting:
            self._waiting[key] = (
                [],
                self._ctx.loop.call_later(WAIT_S_MAX, self.resume_waiting_updates, key),
            )
        self._waiting[key][0].append(request)
        request.has_waited = True

    def _split(self, requests: Iterable[AnyUpdateRequest]) -> Iterator[list[AnyUpdateRequest]]:
        """Split updates, in order, into lists that each stay within the limits of one group."""
        members: list[AnyUpdateRequest] = []
        count = size_bytes = 0
        earliest_s = latest_s = 0.0
        needs = None
        for request in requests:
            try:
                its_bytes = request.steps.size_bytes(request)
            except OverflowError:  # the update cannot be encoded, and is refused later
                its_bytes = self._batcher.bytes_max
            its_count = len(request.change.operations)
            its_needs = _grouping_key(request)
            count = count + its_count
            size_bytes = size_bytes + its_bytes
            earliest_s = min(earliest_s, request.deadline_s)
            latest_s = max(latest_s, request.deadline_s)
            if (
                its_needs != needs
                or count > OPERATIONS_MAX
                or size_bytes > self._batcher.bytes_max
                or latest_s - earliest_s > DEADLINES_APART_S_MAX
            ):
                if members:
                    yield members
                members = []
                count = its_count
                size_bytes = its_bytes
                needs = its_needs
                earliest_s = latest_s = request.deadline_s
            members.append(request)
        if members:
            yield members

    def _group_of(self, members: Sequence[AnyUpdateRequest]) -> AnyUpdateRequest:
        first = members[0]
        operations = [operation for member in members for operation in member.change.operations]
        update = GroupUpdate(tuple(operations))
        read, write = quorums_for_update(update, first.read, first.write)
        senders = filter(None, map(attrgetter("forwarded"), members))
        return UpdateRequest(
            first.start_function,
            _ignore,
            first.key,
            first.encoded,
            min(map(attrgetter("deadline_s"), members)),
            read=read,
            write=write,
            # If any member was forwarded, the group must leave time for the reply to travel back.
            # The earliest one decides whether the group has waited during a freeze.
            forwarded=min(senders, key=attrgetter("sent_s"), default=None),
            counts_in_metrics=False,
            on_done=_ignore,
            began_s=self._ctx.stopwatch_s(),
            steps=first.steps,
            needs_first_primary=True,
            change=update,
            mode=_ORDERED,
            members=members,
        )


def _grouping_key(request: AnyUpdateRequest) -> tuple[object, ...]:
    """The key and the quorums, which must be equal for updates to be combined into one.

    A PR or PW below a majority counts as a majority.
    """
    read = request.read
    write = request.write
    least = majority(write.n)
    primaries = max(read.pr, least), max(write.pw, least)
    return request.encoded, read.r, write.n, write.w, write.dw, write.node_confirms, primaries


def _ignore(_request: object) -> None:
    """A group's completion callback. It does nothing, since results go to the group's members."""

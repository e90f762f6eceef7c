"""Reports the changes that this node stores to the nodes that watch their keys.

Every node knows what every node watches, so it does not matter whether it stores a change as a
primary, a stand-in or a new owner. The watching node polls, because it then learns of each failure
that could hold a report back. Nothing is stored on disk.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from itertools import starmap
from typing import Final

from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import NodeId, without_tag
from dynamo.errors import NotReady, Overloaded
from dynamo.features.watches.messages import (
    ChangeReport,
    InterestsUpdated,
    PollChanges,
    ReadOutlines,
    UnknownWatchSession,
    UpdateInterests,
)
from dynamo.features.watches.node.hint_search import HintSearch
from dynamo.features.watches.node.outlines import outlines_of
from dynamo.features.watches.rules.interests import Interest, InterestIndex
from dynamo.features.watches.rules.pending_changes import ANY_CLOCK, PendingChanges
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.stores.stores import Stores
from dynamo.rpc.server import Respond

POLL_S: Final = 30.0
"""A poll is answered after this long without a change, since every call has a deadline."""

SESSION_S: Final = 120.0
"""A session ends if its node does not poll for this long. After that, it reads everything again."""

INTERESTS_BYTES_MAX = 256 * 2**20
"""The memory for the interests of all nodes."""

_INTEREST_BYTES: Final = 800  # the memory of one interest, apart from its name


class _Session:
    """What one node watches.

    Attributes:
        hinted: the hints that it has been told of since this node last had none.
        respond: answers its open poll.
        timer: answers the open poll, or ends the session if there is none.
    """

    def __init__(self, node: NodeId, number: int) -> None:
        self.node = node
        self.number = number
        self.interests: set[Interest] = set()
        self.changes = PendingChanges()
        self.hinted = PendingChanges()
        self.respond: Respond | None = None
        self.timer: asyncio.Handle | None = None

    def set_timer(self, timer: asyncio.Handle | None) -> None:
        if self.timer is not None:
            self.timer.cancel()
        self.timer = timer


class ChangeReporter(Part):
    """Answers `subscriber.py`, on other nodes and on this one."""

    def __init__(self, ctx: NodeContext, view: ClusterView, stores: Stores) -> None:
        self._me = ctx.me
        self._loop = ctx.loop
        self._objects = stores.objects
        self._hints = stores.hints
        self._hint_search = HintSearch(ctx, stores.hints, self._on_hint_found)
        self._sessions: dict[NodeId, _Session] = {}
        self._watchers = InterestIndex[dict[_Session, None]]()
        self._interests_bytes = 0
        self._is_closed = False
        view.on_return.append(self._report_hints_again)

    def handlers(self) -> Handlers:
        return {
            UpdateInterests: self._on_update,
            PollChanges: self._on_poll,
            ReadOutlines: self._on_read_outlines,
        }

    def _on_read_outlines(self, request: ReadOutlines, incoming: IncomingCall) -> None:
        step = partial(outlines_of, self._objects, request)
        self._objects.steps.run_and_respond(step, incoming.respond)

    def close(self) -> None:
        """End all sessions, or a stopping node would wait for their open polls."""
        self._is_closed = True
        for session in list(self._sessions.values()):
            self._end(session)

    # -- interests -------------------------------------------------------------------------------

    def _on_update(self, update: UpdateInterests, incoming: IncomingCall) -> None:
        session = self._session_of(incoming.node, update.session)
        if session is None and update.is_first:
            if earlier := self._sessions.get(incoming.node):
                self._end(earlier)
            session = self._sessions[incoming.node] = _Session(incoming.node, update.session)
            self._expire_later(session)
        if session is None:
            incoming.respond(UnknownWatchSession())
            return
        self._remove_interests(session, starmap(Interest, update.ended))
        self._add_interests(session, starmap(Interest, update.started))
        if update.started and not self._hints.is_empty:
            session.hinted.add_gap()
        incoming.respond(InterestsUpdated(holds_hints=not self._hints.is_empty))

    def _session_of(self, node: NodeId, number: int) -> _Session | None:
        if self._is_closed:
            raise NotReady(f"{self._me} is stopping")
        session = self._sessions.get(node)
        return session if session is not None and session.number == number else None

    def _add_interests(self, session: _Session, interests: Iterable[Interest]) -> None:
        for interest in interests:
            if interest in session.interests:
                continue
            if self._interests_bytes >= INTERESTS_BYTES_MAX:
                raise Overloaded(f"{self._me} has no memory left for watched keys")
            self._interests_bytes += _INTEREST_BYTES + len(interest.name)
            session.interests.add(interest)
            if interest not in self._watchers.by_interest:
                self._watchers.add(interest, {})
            self._watchers.by_interest[interest][session] = None
            if self._on_stored not in self._objects.on_stored:
                self._objects.on_stored.append(self._on_stored)
                self._hints.on_stored.append(self._on_hint_stored)
            if interest.is_range and not self._hints.is_empty:
                self._hint_search.request(interest)

    def _remove_interests(self, session: _Session, interests: Iterable[Interest]) -> None:
        for interest in session.interests.intersection(interests):
            self._interests_bytes -= _INTEREST_BYTES + len(interest.name)
            session.interests.remove(interest)
            sessions = self._watchers.by_interest[interest]
            del sessions[session]
            if not sessions:
                self._watchers.remove(interest)
                self._hint_search.discard(interest)
        if not self._watchers.by_interest and self._on_stored in self._objects.on_stored:
            self._objects.on_stored.remove(self._on_stored)
            self._hints.on_stored.remove(self._on_hint_stored)

    def _expire_later(self, session: _Session) -> None:
        session.set_timer(self._loop.call_later(SESSION_S, self._end, session))

    def _end(self, session: _Session) -> None:
        del self._sessions[session.node]
        session.set_timer(None)
        self._remove_interests(session, session.interests)
        if session.respond is not None:
            session.respond(UnknownWatchSession())

    # -- changes ---------------------------------------------------------------------------------

    def _on_stored(self, key: bytes, state: bytes) -> None:
        for sessions in self._watchers.matching(without_tag(key)):
            clock = clock_of(state)
            for session in sessions:
                self._report(session, key, clock)

    def _report(self, session: _Session, key: bytes, clock: bytes) -> None:
        if session.respond is not None and session.changes.is_empty:
            session.set_timer(self._loop.call_soon(self._answer_poll, session))
        session.changes.add(key, clock)

    def _on_hint_found(self, prefix: Interest, key: bytes) -> None:
        for session in self._watchers.by_interest.get(prefix, ()):
            self._report(session, key, ANY_CLOCK)
            session.hinted.add(key, ANY_CLOCK)

    def _on_hint_stored(self, key: bytes, state: bytes) -> None:
        self._on_stored(key, state)
        for sessions in self._watchers.matching(without_tag(key)):
            for session in sessions:
                session.hinted.add(key, clock_of(state))

    def _report_hints_again(self) -> None:
        """Reads find a hint only once its target is reachable, which may be long after a report."""
        if self._hints.is_empty:
            return
        for session in self._sessions.values():
            session.changes.add_all(session.hinted)
            if session.respond is not None and not session.changes.is_empty:
                session.set_timer(self._loop.call_soon(self._answer_poll, session))

    def _on_poll(self, poll: PollChanges, incoming: IncomingCall) -> None:
        session = self._session_of(incoming.node, poll.session)
        if session is None:
            incoming.respond(UnknownWatchSession())
            return
        if session.respond is not None:  # its connection has been lost
            session.respond(NotReady("a later poll has replaced this one"))
        session.changes.confirm(poll.sequence)
        session.respond = incoming.respond
        if session.changes.is_empty:
            session.set_timer(self._loop.call_later(POLL_S, self._answer_poll, session))
        else:
            self._answer_poll(session)

    def _answer_poll(self, session: _Session) -> None:
        respond = session.respond
        assert respond is not None, "its poll is open"
        session.respond = None
        self._expire_later(session)
        if self._hints.is_empty and not session.hinted.is_empty:
            session.hinted = PendingChanges()
        changes, has_gap = session.changes.take_report()
        respond(ChangeReport(session.changes.sequence, changes, has_gap, not self._hints.is_empty))

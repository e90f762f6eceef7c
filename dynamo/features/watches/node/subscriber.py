"""Tells all nodes, including this one, what this node watches, and polls them for changes.

A node reports only what it stores after it has learnt of an interest. Whenever it confirms one, or
has dropped changes, there is therefore a *gap*, after which the keys must be read again. A node
that watches nothing sends nothing.

Nodes are told only the *scope* of a range, which is the prefix that its keys share, so the reported
keys may lie outside all interests. Several ranges can have the same scope.

All nodes are told of an interest in a group too, because any of them may become a stand-in or a
primary, or be chosen by a coordinator with another view. But only those that a read would ask now
are awaited, or cause a gap.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Set
from functools import partial
from itertools import count
from typing import Final

from dynamo.core.cluster.preference_list import Route
from dynamo.core.ids import NodeId, bucket_and_type_prefixes, decode_bucket
from dynamo.errors import DynamoError
from dynamo.features.watches.messages import (
    ChangeReport,
    InterestsUpdated,
    PollChanges,
    UnknownWatchSession,
    UpdateInterests,
)
from dynamo.features.watches.node.outlines import OutlineReader
from dynamo.features.watches.node.reporter import POLL_S
from dynamo.features.watches.rules.interests import Interest, Scope
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView

UPDATE_BYTES_MAX: Final = 16 * 2**10
"""The size of one update, apart from its last interest. It does not block even a slow link."""

POLL_INTERVAL_S: Final = 0.01
"""The first change is reported at once, and later ones share a report at most this often."""

RETRY_S: Final = 0.25

HINTS_ANNOUNCED_S: Final = 2.5
"""After this long, reads find a returning node's hints (`repair/awaited_hints.py`)."""


class _Source:
    """This node's session with one node that reports changes.

    Attributes:
        unconfirmed: the interests whose start or end the node has not confirmed, oldest first, each
            with the version at which it last changed.
        is_known: the node has confirmed the session.
        is_failing: a call has failed, and no update has succeeded since.
    """

    def __init__(self, node: NodeId, session: int, unconfirmed: dict[Interest, int]) -> None:
        self.node = node
        self.session = session
        self.unconfirmed = unconfirmed
        self.is_known = False
        self.is_updating = False
        self.is_polling = False
        self.is_failing = False
        self.sequence = 0


class ChangeSubscriber:
    """Collects the changes of the watched keys from all nodes.

    Attributes:
        version: increases whenever an interest starts or ends.
        on_change: called with the encoded key and clock of each reported change.
        on_gap: called with interests whose changes may have been missed.
        on_confirmed: called after a node has confirmed an update.
        outlines: describes the changed values that are too large for an event.
    """

    def __init__(self, ctx: NodeContext, view: ClusterView, send: Send, process: int) -> None:
        """`process` is a random number that no earlier process of this node had."""
        self.version = 0
        self.on_change: list[Callable[[bytes, bytes], None]] = []
        self.on_gap: list[Callable[[Collection[Interest]], None]] = []
        self.on_confirmed: list[Callable[[], None]] = []
        self.outlines = OutlineReader(ctx, view, send)
        self._loop = ctx.loop
        self._timeout_s = ctx.config.replica_timeout_s
        self._view = view
        self._send = send
        self._sessions = count(process // 2)
        self._watch_counts: dict[Interest, int] = {}
        self._scope_counts = Counter[Scope]()
        self._sources: dict[NodeId, _Source] = {}
        self._is_sending_soon = False
        self._is_closed = False
        view.on_return.append(self._send_soon)

    def subscribe(self, interests: Iterable[Interest]) -> None:
        """Count one more watch for each interest."""
        for interest in interests:
            self._watch_counts[interest] = self._watch_counts.get(interest, 0) + 1
            if self._watch_counts[interest] == 1:
                self._scope_counts[interest.scope] += 1
                self._record_change(interest)

    def unsubscribe(self, interests: Iterable[Interest]) -> None:
        """The inverse of `subscribe`."""
        for interest in interests:
            self._watch_counts[interest] -= 1
            if not self._watch_counts[interest]:
                del self._watch_counts[interest]
                self._scope_counts[interest.scope] -= 1
                if not self._scope_counts[interest.scope]:
                    del self._scope_counts[interest.scope]
                self._record_change(interest)

    def group_route(self, interest: Interest) -> Route | None:
        """The nodes of the group in which an interest lies; None if it lies in none."""
        if not interest.group:
            return None
        view = self._view
        bucket, _ = bucket_and_type_prefixes(interest.group)
        properties = view.properties.properties_of(decode_bucket(bucket))
        key = view.generations.add_tag(interest.group)
        return view.route(key, properties.n_val, sloppy=True) if properties else None

    def _needed_nodes(self, interest: Interest) -> Set[NodeId]:
        route = self.group_route(interest)
        return self._view.reachable if route is None else {slot.node for slot in route.slots}

    def is_confirmed(self, version: int, interest: Interest) -> bool:
        """Whether the nodes that an interest needs know all interests as of a version."""
        for node in self._needed_nodes(interest):
            source = self._sources.get(node)
            if source is None or next(iter(source.unconfirmed.values()), version + 1) <= version:
                return False
        return True

    def silent_nodes(self) -> list[NodeId]:
        """The members whose changes cannot be learnt at present."""
        failing = {node for node, source in self._sources.items() if source.is_failing}
        return sorted(self._view.peers() - (self._view.reachable - failing))

    def close(self) -> None:
        """Send nothing further."""
        self._is_closed = True
        self._sources.clear()

    def _record_change(self, interest: Interest) -> None:
        self.version += 1
        for source in list(self._sources.values()):
            source.unconfirmed.pop(interest, None)
            source.unconfirmed[interest] = self.version
            # The backlog for a node that stays away must not grow with each watch that has ended.
            if len(source.unconfirmed) > 2 * len(self._watch_counts) + 1000:
                del self._sources[source.node]
        self._send_soon()

    # -- calls -----------------------------------------------------------------------------------

    def _send_soon(self) -> None:
        if not self._is_sending_soon and (self._watch_counts or self._sources):
            self._is_sending_soon = True
            self._loop.call_soon(self._send_to_all)

    def _send_to_all(self) -> None:
        self._is_sending_soon = False
        for node in self._sources.keys() - self._view.peers() - {self._view.me}:
            del self._sources[node]
        for node in sorted(self._view.reachable):
            if node not in self._sources and self._watch_counts and not self._is_closed:
                unconfirmed = dict.fromkeys(self._watch_counts, 0)
                self._sources[node] = _Source(node, next(self._sessions), unconfirmed)
            if source := self._sources.get(node):
                self._advance(source)

    def _is_current(self, source: _Source) -> bool:
        return self._sources.get(source.node) is source

    def _advance(self, source: _Source) -> None:
        if not self._is_current(source) or source.node not in self._view.reachable:
            return
        if not (self._watch_counts or source.unconfirmed):
            del self._sources[source.node]
            return
        # After a failure, even an empty update shows that the node is back. A poll would not.
        if (source.unconfirmed or source.is_failing) and not source.is_updating:
            self._update(source)
        if source.is_known and self._watch_counts and not source.is_polling:
            source.is_polling = True
            poll = PollChanges(source.session, source.sequence)
            on_reply = partial(self._on_polled, source, self._loop.time())
            self._send(source.node, poll, POLL_S + self._timeout_s, on_reply)

    def _update(self, source: _Source) -> None:
        sent: dict[Interest, int] = {}
        size_bytes = 0
        for interest, version in source.unconfirmed.items():
            sent[interest] = version
            size_bytes += len(interest.name) * (2 if interest.is_range else 1)
            if size_bytes >= UPDATE_BYTES_MAX:
                break
        started = [interest for interest in sent if interest in self._watch_counts]
        scopes = [interest.scope for interest in started]
        ended = [interest.scope for interest in sent if interest.scope not in self._scope_counts]
        # A node searches its hints only for a scope that it does not have. The results of an
        # earlier search were dropped unless they were in a range of that time, so the scope is
        # ended and started again, in one step.
        ended += [interest.scope for interest in started if interest.is_range]
        source.is_updating = True
        update = UpdateInterests(source.session, not source.is_known, scopes, ended)
        on_reply = partial(self._on_updated, source, sent, started)
        self._send(source.node, update, self._timeout_s, on_reply)

    def _on_updated(
        self,
        source: _Source,
        sent: dict[Interest, int],
        started: list[Interest],
        _node: NodeId,
        reply: InterestsUpdated | UnknownWatchSession | DynamoError,
    ) -> None:
        source.is_updating = False
        if not isinstance(reply, InterestsUpdated):
            self._on_failure(source, reply)
            return
        if not self._is_current(source):
            return
        source.is_known = True
        source.is_failing = False
        for interest, version in sent.items():
            if source.unconfirmed.get(interest) == version:
                del source.unconfirmed[interest]
        self._report_gap(source.node, started, has_hidden_hints=reply.holds_hints)
        for on_confirmed in self.on_confirmed:
            on_confirmed()
        self._loop.call_soon(self._advance, source)

    def _on_polled(
        self,
        source: _Source,
        sent_s: float,
        _node: NodeId,
        reply: ChangeReport | UnknownWatchSession | DynamoError,
    ) -> None:
        if not isinstance(reply, ChangeReport):
            source.is_polling = False
            self._on_failure(source, reply)
            return
        source.sequence = reply.sequence
        if reply.has_gap:
            self._report_gap(
                source.node, list(self._watch_counts), has_hidden_hints=reply.holds_hints
            )
        for key, clock in reply.changes:
            for on_change in self.on_change:
                on_change(key, clock)
        self._loop.call_at(sent_s + POLL_INTERVAL_S, self._poll_again, source)

    def _poll_again(self, source: _Source) -> None:
        source.is_polling = False
        self._advance(source)

    def _report_gap(
        self, node: NodeId, interests: list[Interest], *, has_hidden_hints: bool
    ) -> None:
        interests = [one for one in interests if not one.group or node in self._needed_nodes(one)]
        for on_gap in self.on_gap:
            on_gap(interests)
            if has_hidden_hints and interests:
                self._loop.call_later(HINTS_ANNOUNCED_S, on_gap, interests)

    def _on_failure(self, source: _Source, reply: UnknownWatchSession | DynamoError) -> None:
        if not self._is_current(source):
            return
        if isinstance(reply, UnknownWatchSession):
            del self._sources[source.node]
            self._send_soon()
        else:
            source.is_failing = True
            self._loop.call_later(RETRY_S, self._advance, source)

"""Sends heartbeats to detect which other nodes are reachable (Dynamo 4.8.3).

Every peer is sent one heartbeat per interval. Heartbeats use the same connection as requests, so
that both fail together. A peer that stops responding is suspected: its connection is closed, so
that pending requests fail immediately, and it is redialled until it responds.

In a large cluster, each interval's heartbeats go to only some of the peers, in rotation. A peer
with an unanswered heartbeat or request is sent one in every interval, and only such a peer can be
suspected.
"""

import asyncio
import logging
import math
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence, Set
from statistics import median_low

from dynamo.core.cluster.failure_detector import FailureDetector, PeerStatus
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.cluster.lag import DELAY_S_MAX
from dynamo.core.ids import NodeId
from dynamo.core.quorums.stragglers import UsualRoundTrip
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.rpc.handshake import HANDSHAKE_S_MAX
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.peers import Peers

log = logging.getLogger(__name__)

CHECKS_PER_INTERVAL = 5
"""How often per heartbeat interval a silent peer is checked, to notice its failure sooner."""

ROUND_TRIPS_KEPT = 4

LATE_S = 0.5
"""A heartbeat that takes this long may have waited behind data on a slow link."""

PEERS_PER_INTERVAL = 16
TURN_INTERVALS_MAX = 8
"""The maximum number of intervals between heartbeats to a peer. Overrides `PEERS_PER_INTERVAL`."""


class Heartbeats(Part):
    """Sends heartbeats, and derives from the replies which nodes are reachable.

    Attributes:
        changes: how often a peer's status (up, suspect or down) has changed.
        fastest_peer_s: the longest recent round trip to each peer, minimized over the reachable
            peers. If quorums count machines, the peers on this machine are excluded.
        farthest_peer_s: the shortest recent round trip to each of the same peers, maximized.
        on_peer_status: called with the peer and its new status after each such change.
        on_too_slow_to_dial_back: called after each heartbeat to a peer that is too slow to open its
            own connection to this node.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        peers: Peers,
        detector: FailureDetector,
        callers: Callable[[], Set[NodeId]],
    ) -> None:
        self.changes = 0
        self.on_peer_status: list[Callable[[NodeId, PeerStatus], None]] = []
        self.on_too_slow_to_dial_back: Callable[[NodeId], None] = lambda _node: None
        self._view = view
        self._peers = peers
        self._detector = detector
        self._callers = callers
        self._clock_s = ctx.clock_s
        self._interval_s = ctx.config.heartbeat_interval_s
        self._peer_statuses: dict[NodeId, PeerStatus] = {}
        # Peers that have answered their last heartbeat, and get none until it is their turn again.
        self._idle_peers: set[NodeId] = set()
        self._intervals = 0
        self._sent_at_s = defaultdict[NodeId, deque[float]](deque)  # unanswered heartbeats only
        self._round_trips_s = defaultdict[NodeId, float](float)
        self._answered_in_s: dict[NodeId, deque[float]] = {}
        self._usual = defaultdict[NodeId, UsualRoundTrip](UsualRoundTrip)
        self.fastest_peer_s = 0.0
        self.farthest_peer_s = 0.0
        view.on_change.append(self._on_gossip_record)

    def jobs(self) -> Mapping[str, Job]:
        return {"heartbeats": self.send_due_heartbeats}

    @property
    def intervals_per_rotation(self) -> int:
        """How many heartbeat intervals it takes until every peer has been sent a heartbeat."""
        return min(math.ceil(len(self._view.peers()) / PEERS_PER_INTERVAL), TURN_INTERVALS_MAX) or 1

    def probe_until_answered(self, node: NodeId) -> None:
        """Send a peer a heartbeat in every interval until it replies.

        If no reply was outstanding before, the failure detector measures its silence from now.
        """
        if node in self._idle_peers:
            self._idle_peers.remove(node)
            self._detector.on_sign_of_life(node, self._clock_s())

    async def send_due_heartbeats(self) -> None:
        """Send the heartbeats that are due, and check several times which were answered."""
        self._intervals += 1
        peers = self._view.peers()
        turn = self.intervals_per_rotation
        for node in sorted(peers)[self._intervals % turn :: turn]:
            self.probe_until_answered(node)
        for node in sorted(peers - self._idle_peers):
            self._sent_at_s[node].append(self._clock_s())
            self._peers.send(node, Heartbeat(), self._interval_s * 4, self._answered)
        checks_left = CHECKS_PER_INTERVAL
        while checks_left:
            self.update_peer_statuses()
            checks = 1 if self._may_suspect_peer_soon() else checks_left
            checks_left -= checks
            pause_s = checks * self._interval_s / CHECKS_PER_INTERVAL
            began_s = self._clock_s()
            await asyncio.sleep(pause_s)
            overslept_s = self._clock_s() - began_s - pause_s
            if overslept_s > self._interval_s:
                log.warning("process pause detected", extra={"for_s": round(overslept_s, 2)})
                self._detector.on_local_pause(overslept_s)

    def _may_suspect_peer_soon(self) -> bool:
        """Whether a peer would become suspected if it stayed silent for this interval and the next.

        The second interval allows for a pause of this node that is too short to be noticed.
        """
        detector = self._detector
        then_s = self._clock_s() + 2 * self._interval_s
        owing = self._view.peers() - self._idle_peers
        return any(detector.phi(node, then_s) >= detector.suspect_phi for node in owing)

    def round_trip_s(self, node: NodeId) -> float:
        """The last heartbeat round trip to a peer, or the current one if it is longer already."""
        return max(self._round_trips_s[node], self.unanswered_s(node))

    def recent_round_trips_s(self, node: NodeId) -> Sequence[float]:
        """The round trips of the last heartbeats that a peer has answered, newest last; or [0]."""
        return self._answered_in_s.get(node, (0.0,))

    def usual_round_trip_s(self, node: NodeId) -> float:
        """The shortest heartbeat round trip to a peer in the last minutes, or 0."""
        return self._usual[node].seconds

    def unanswered_s(self, node: NodeId) -> float:
        """The age of the oldest heartbeat that a peer has yet to answer, or 0."""
        now_s = self._clock_s()
        return now_s - min(self._sent_at_s.get(node, ()), default=now_s)

    def nodes_unanswered_for(self, age_s: float) -> set[NodeId]:
        """The nodes that have yet to answer a heartbeat of at least this age."""
        now_s = self._clock_s()
        return {node for node, sent_s in self._sent_at_s.items() if now_s - min(sent_s) >= age_s}

    def median_round_trip_s(self) -> float:
        """The median heartbeat round trip to the reachable peers: the time to reach a majority."""
        units = self._view.ring.units
        peers = units.outside_unit_of(self._view.me, self._view.reachable)
        if units.are_machines:
            times_s = [median_low(map(self.round_trip_s, nodes)) for nodes in units.group(peers)]
        else:
            times_s = list(map(self.round_trip_s, peers))
        return median_low(times_s or [0.0])

    def _answered(self, node: NodeId, reply: Reply | DynamoError) -> None:
        self._round_trips_s[node] = self._clock_s() - self._sent_at_s[node].popleft()
        if not self._sent_at_s[node]:
            del self._sent_at_s[node]
        if self._is_too_slow_to_dial_back(node):
            self.on_too_slow_to_dial_back(node)
        if isinstance(reply, DynamoError):
            self._peers.report_lost_heartbeat(node, self._round_trips_s[node])
        else:
            recent_s = self._answered_in_s.setdefault(node, deque(maxlen=ROUND_TRIPS_KEPT))
            recent_s.append(self._round_trips_s[node])
            if self._round_trips_s[node] > LATE_S:
                self._peers.report_delay(node)
            self._usual[node].record(self._round_trips_s[node], self._clock_s())
            peers = self._view.ring.units.outside_unit_of(self._view.me, self._view.reachable)
            of_peers = list(filter(None, map(self._answered_in_s.get, peers)))
            self.fastest_peer_s = min(map(max, of_peers), default=0.0)
            self.farthest_peer_s = max(map(min, of_peers), default=0.0)
            self._detector.on_heartbeat(node, self._clock_s())
            self._update(node)
            if self.intervals_per_rotation > 1 and node in self._view.reachable:
                self._idle_peers.add(node)

    def _is_too_slow_to_dial_back(self, node: NodeId) -> bool:
        """Whether a peer lacks a connection to this node and, unusually, is too slow to open
        one.
        """
        return (
            self._round_trips_s[node] > max(HANDSHAKE_S_MAX, 2 * self._interval_s)
            and node not in self._callers()
            and self.median_round_trip_s() <= DELAY_S_MAX
        )

    def on_connected(self, node: NodeId) -> None:
        """Mark `node` as up, because a handshake with it has succeeded."""
        self._detector.on_sign_of_life(node, self._clock_s())
        self._update(node)

    def _on_gossip_record(self, _gossip_record: GossipRecord) -> None:
        """Mark connected peers as reachable once their member records arrive.

        This is needed for seeds, which are connected before they are known as members.
        """
        for node in sorted(self._view.peers() - self._view.reachable):
            if node in self._peers.connected_peers:
                self._update(node)

    def on_disconnected(self, node: NodeId) -> None:
        """Tell the failure detector that the connection to `node` broke, and update its status."""
        self._idle_peers.discard(node)
        self._detector.on_connection_lost(node, self._clock_s())
        self._update(node)

    def update_peer_statuses(self) -> None:
        """Update the status of every peer with an outstanding heartbeat."""
        for node in sorted(self._view.peers() - self._idle_peers):
            self._update(node)

    def phi(self, node: NodeId) -> float:
        """The suspicion level (phi) of a node; 0.0 if no reply from it is outstanding."""
        owes = node != self._view.me and node not in self._idle_peers
        return self._detector.phi(node, self._clock_s()) if owes else 0.0

    def peer_status(self, node: NodeId) -> PeerStatus:
        """Whether `node` is up, suspect or down. It is up while it is in `view.reachable`."""
        return PeerStatus.UP if node in self._view.reachable else self._judge(node)

    def _judge(self, node: NodeId) -> PeerStatus:
        if node == self._view.me or node in self._idle_peers:
            return PeerStatus.UP
        peer_status = self._detector.peer_status(node, self._clock_s())
        if peer_status is PeerStatus.UP and node not in self._peers.connected_peers:
            return PeerStatus.SUSPECT
        return peer_status

    def _update(self, node: NodeId) -> None:
        record = self._view.membership.get(node)
        peer_status = self._judge(node)
        before = self._peer_statuses.get(node)
        self._peer_statuses[node] = peer_status
        if peer_status is PeerStatus.UP:
            if record is not None and node in self._view.peers():
                self._view.mark_reachable(node)
        else:
            self._view.reachable.discard(node)
            if node in self._peers.connected_peers:
                self._peers.report_lost_heartbeat(node, self.unanswered_s(node))
                self._peers.report_delay(node, is_reset=True)
                self._peers.reset_connection(node)
        if peer_status is not before:
            self.changes += 1
            for changed in self.on_peer_status:
                changed(node, peer_status)
            log.info("peer status changed", extra={"peer": node, "opinion": str(peer_status)})

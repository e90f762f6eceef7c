"""Records when nodes fail and return, when partition moves begin and end, and gossiped changes."""

from collections import deque
from collections.abc import Callable
from typing import Final

from dynamo.core.cluster.failure_detector import PeerStatus
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.ids import NodeId
from dynamo.core.regions.gossip_records import ROLLBACK_COUNTERS
from dynamo.core.reports.gossip import LearnedChange, change_id, describe_change
from dynamo.core.reports.history import Event
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.heartbeats import Heartbeats

EVENTS_MAX: Final = 100
CHANGES_MAX: Final = 50


class EventJournal:
    """The node failures, partition moves and gossip records that this node has seen since start.

    Attributes:
        events: the most recent events, oldest first.
        away_since_ms: since when each unreachable node has been unreachable.
        opinion_since_ms: when each node's status (up, suspect or down) last changed.
        changes: the most recent new records, oldest first.
    """

    def __init__(
        self, view: ClusterView, heartbeats: Heartbeats, wall_ms: Callable[[], int]
    ) -> None:
        self.events = deque[Event](maxlen=EVENTS_MAX)
        self.away_since_ms: dict[NodeId, int] = {}
        self.opinion_since_ms: dict[NodeId, int] = {}
        self.changes = deque[LearnedChange](maxlen=CHANGES_MAX)
        self._view = view
        self._wall_ms = wall_ms
        self._seen_nodes: set[NodeId] = set()
        self._is_moving = False
        heartbeats.on_peer_status.append(self._on_peer_status)
        view.on_placement.append(self._on_placement)
        view.on_change.append(self._on_gossip_record)

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name != ROLLBACK_COUNTERS:  # they change constantly, and would fill `changes`
            text = describe_change(record)
            now_ms = self._wall_ms()
            self.changes.append(
                LearnedChange(id=change_id(record), text=text, learned_at_ms=now_ms)
            )

    def on_gossip(self, record: GossipRecord, peer: NodeId) -> None:
        """Record from which peer a new gossip record came, in its entry in `changes`."""
        sent = change_id(record)
        for change in self.changes:
            if change.id == sent:
                change.learned_from = peer

    def _on_peer_status(self, node: NodeId, peer_status: PeerStatus) -> None:
        self.opinion_since_ms[node] = self._wall_ms()
        if peer_status is PeerStatus.UP:
            if self.away_since_ms.pop(node, None) is not None and node in self._seen_nodes:
                self._record_event(f"{node} back")
            self._seen_nodes.add(node)
        elif node not in self.away_since_ms:
            self.away_since_ms[node] = self._wall_ms()
            if node in self._seen_nodes:  # every node is suspected until its first answer
                self._record_event(f"{node} down")

    def _on_placement(self) -> None:
        placement = self._view.ring.placement
        moves = placement is not None and bool(placement.targets)
        if moves != self._is_moving:
            self._is_moving = moves
            self._record_event("move began" if moves else "move ended")

    def _record_event(self, text: str) -> None:
        self.events.append(Event(self._wall_ms(), text))

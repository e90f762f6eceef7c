"""Tracks each peer's recent read latency, to choose the replicas that a read asks. Does no I/O.

Peers are ranked by the 95th percentile, which is also how long a read waits before it asks others.
A peer that is quick on average but often stalls is therefore avoided.
"""

from bisect import bisect_left, insort
from collections import defaultdict, deque
from collections.abc import Callable, Set
from typing import NamedTuple

from dynamo.core.cluster.ring import Slot
from dynamo.core.ids import NodeId

SAMPLES = 64
"""Latencies kept per peer.

With this many, four slow answers raise its 95th percentile, and 61 quick ones lower it again.
"""

UNKNOWN_S = 0.001
"""The assumed latency of a peer that has not answered yet.

It is low, so that reads try the peer soon, and quickly ask another replica if it is slow.
"""

OTHER_ZONE_FACTOR = 2
"""A peer in another zone must be this many times as quick to be preferred."""

SLOW_FACTOR = 2
"""A peer is too slow to be chosen if it takes over this many times as long as the quickest one."""


class ReplicaChoice(NamedTuple):
    """The primaries of a key, quickest first.

    Attributes:
        source: is asked for the object; this node if it is a primary.
        clock_replicas: are asked only for their vector clocks of the key.
        spares: are not needed for the quorum.
    """

    source: NodeId
    clock_replicas: list[NodeId]
    spares: list[NodeId]


class _PeerLatency:
    def __init__(self) -> None:
        self.recent_s: deque[float] = deque()
        self.sorted_s: list[float] = []
        self.p95_s = UNKNOWN_S
        self.overdue = 0


class PeerLatencies:
    """The latencies of all peers."""

    def __init__(self, me: NodeId, zone_of: Callable[[NodeId], str]) -> None:
        self._me = me
        self._zone_of = zone_of
        self._peers: defaultdict[NodeId, _PeerLatency] = defaultdict(_PeerLatency)
        self._choices: dict[tuple[tuple[Slot, ...], int], ReplicaChoice | None] = {}

    def p95_s(self, node: NodeId) -> float:
        """The time within which 95 % of the peer's recent answers came."""
        return self._peers[node].p95_s

    def record_overdue(self, node: NodeId) -> None:
        """Record that a peer's answer is late.

        The peer ranks last until `record_answer` is called.
        """
        self._peers[node].overdue += 1
        self._choices.clear()

    def record_answer(self, node: NodeId, took_s: float, *, was_overdue: bool = False) -> None:
        """Record the latency of a peer's answer, and update its 95th percentile."""
        peer = self._peers[node]
        sorted_s = peer.sorted_s
        if len(sorted_s) == SAMPLES:
            del sorted_s[bisect_left(sorted_s, peer.recent_s.popleft())]
        peer.recent_s.append(took_s)
        insort(sorted_s, took_s)
        p95_s = sorted_s[len(sorted_s) * 95 // 100]
        if was_overdue or p95_s != peer.p95_s:
            peer.p95_s = p95_s
            peer.overdue -= was_overdue
            self._choices.clear()

    def choose_replicas(self, slots: tuple[Slot, ...], needed: int) -> ReplicaChoice | None:
        """Choose the replicas to ask for `needed` answers; None with stand-ins or too few nodes."""
        try:
            return self._choices[slots, needed]
        except KeyError:
            nodes = [node for node, stands_in_for in slots if stands_in_for is None]
        choice = None
        if needed <= len(nodes) == len(slots):
            nodes.sort(key=self._rank)
            choice = ReplicaChoice(nodes[0], nodes[1:needed], nodes[needed:])
        self._choices[slots, needed] = choice
        return choice

    def choose_replicas_among(
        self, slots: tuple[Slot, ...], needed: int, counting: Set[NodeId]
    ) -> ReplicaChoice | None:
        """As `choose_replicas`, but only the nodes in `counting` count towards `needed`.

        None also if one of the nodes needed is a slow peer.
        """
        if (free := self.choose_replicas(slots, needed)) is None:
            return None
        ranked = [free.source, *free.clock_replicas, *free.spares]
        chosen = [node for node in ranked if node in counting][:needed]
        if len(chosen) < needed or any(self._is_slow(node, ranked) for node in chosen):
            return None
        source, *clock_replicas = (node for node in ranked if node in chosen or node == self._me)
        spares = [node for node, _ in slots if node != source and node not in clock_replicas]
        return ReplicaChoice(source, clock_replicas, spares)

    def _is_slow(self, node: NodeId, others: list[NodeId]) -> bool:
        peer = self._peers[node]
        known_s = [one.p95_s for other in others if (one := self._peers[other]).recent_s]
        return peer.overdue > 0 or (bool(peer.recent_s) and peer.p95_s > SLOW_FACTOR * min(known_s))

    def _rank(self, node: NodeId) -> tuple[bool, float]:
        if node == self._me:
            return False, -1.0
        peer = self._peers[node]
        is_near = self._zone_of(node) == self._zone_of(self._me)
        return peer.overdue > 0, peer.p95_s * (1 if is_near else OTHER_ZONE_FACTOR)

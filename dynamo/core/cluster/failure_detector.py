"""A phi-accrual failure detector, which tracks the peers that this node can reach.

After Hayashibara et al., "The phi accrual failure detector" (SRDS 2004). Instead of a fixed
timeout, it compares the time since the last sign of life with the intervals seen so far. The less
likely the silence, the higher phi: at phi = 8, one suspicion in 10^8 is a false positive if
intervals are normally distributed. A fixed allowance (`pause_s`) keeps garbage collection or a busy
machine from looking like a failure.

A peer's status is local to this node and never changes cluster membership (Dynamo 4.8: a transient
outage is not a departure).
"""

import enum
import math
from collections import defaultdict, deque

from dynamo.core.ids import NodeId

INTERVALS_MAX = 100  # 50 s of heartbeats with the default settings

INTERVAL_FRACTION_MAX = 1.5
"""The cap on a recorded heartbeat interval, as a multiple of the expected interval.

Without it, a single long pause would delay the detection of the next failure by seconds.
"""

DEVIATION_S_MIN = 0.1  # less would make any network delay look like a failure


class PeerStatus(enum.StrEnum):
    """Whether this node considers a peer reachable."""

    UP = "up"
    SUSPECT = "suspect"
    DOWN = "down"


class _PeerHistory:
    """The heartbeat history of one peer.

    Keeps running sums for mean and deviation, because phi is read far more often than heartbeats
    arrive.
    """

    __slots__ = ("intervals", "last_heartbeat_s", "last_s", "squares", "suspected_since_s", "total")

    def __init__(self, expected_s: float) -> None:
        self.intervals: deque[float] = deque([expected_s])
        self.total = expected_s
        self.squares = expected_s * expected_s
        self.last_heartbeat_s: float | None = None
        self.last_s: float | None = None
        self.suspected_since_s: float | None = None

    def add(self, interval_s: float) -> None:
        self.intervals.append(interval_s)
        self.total += interval_s
        self.squares += interval_s * interval_s
        if len(self.intervals) > INTERVALS_MAX:
            oldest = self.intervals.popleft()
            self.total -= oldest
            self.squares -= oldest * oldest

    def phi(self, silence_s: float, pause_s: float) -> float:
        count = len(self.intervals)
        mean = self.total / count
        variance = max(self.squares / count - mean * mean, 0.0)
        deviation = max(math.sqrt(variance), DEVIATION_S_MIN)
        return _phi((silence_s - mean - pause_s) / deviation)


def _phi(deviations: float) -> float:
    """-log10 of the chance that a normal variable exceeds its mean by this many deviations."""
    if deviations > 30:  # erfc is 0 above 38, where log10 fails
        return 200.0
    return -math.log10(0.5 * math.erfc(deviations / math.sqrt(2)))


class FailureDetector:
    """Decides which peers this node considers reachable. Callers pass the current time.

    Attributes:
        expected_s: the interval at which heartbeats are sent.
        suspect_phi: the phi at or above which a peer is suspected.
        pause_s: how much longer than usual a peer may be silent before the silence raises phi.
        down_after_s: a peer suspected for this long is reported as `DOWN` instead of `SUSPECT`. The
            store treats both alike.
    """

    def __init__(
        self,
        *,
        expected_s: float,
        suspect_phi: float,
        pause_s: float,
        down_after_s: float = 30.0,
    ) -> None:
        self.expected_s = expected_s
        self.suspect_phi = suspect_phi
        self.pause_s = pause_s
        self.down_after_s = down_after_s
        self._histories = defaultdict[NodeId, _PeerHistory](lambda: _PeerHistory(self.expected_s))

    def on_heartbeat(self, node: NodeId, now_s: float) -> None:
        """Record that `node` has answered a heartbeat."""
        heard = self._histories[node]
        if heard.last_heartbeat_s is not None and heard.suspected_since_s is None:
            interval_s = now_s - heard.last_heartbeat_s
            heard.add(min(interval_s, INTERVAL_FRACTION_MAX * self.expected_s))
        heard.last_heartbeat_s = now_s
        heard.last_s = now_s
        heard.suspected_since_s = None

    def on_sign_of_life(self, node: NodeId, now_s: float) -> None:
        """Record a sign of life other than a heartbeat: a reply, or a finished handshake."""
        heard = self._histories[node]
        if heard.suspected_since_s is not None:
            heard.last_heartbeat_s = None
        heard.last_s = now_s
        heard.suspected_since_s = None

    def on_connection_lost(self, node: NodeId, now_s: float) -> None:
        """Record a lost connection. The peer is suspected until its next sign of life."""
        heard = self._histories[node]
        heard.last_s = None
        heard.last_heartbeat_s = None  # do not record the outage as an interval
        if heard.suspected_since_s is None:
            heard.suspected_since_s = now_s

    def on_local_pause(self, pause_s: float) -> None:
        """Record that this process was paused for `pause_s`, and discount that much silence."""
        for heard in self._histories.values():
            if heard.last_s is not None:
                heard.last_s += pause_s
            heard.last_heartbeat_s = None

    def phi(self, node: NodeId, now_s: float) -> float:
        """The suspicion level of a peer: -log10 of the chance that a live one is silent this long.

        Returns 200 if the connection to the peer was lost, or the peer has never responded.
        """
        heard = self._histories.get(node)
        if heard is None or heard.last_s is None:
            return 200.0
        return heard.phi(now_s - heard.last_s, self.pause_s)

    def peer_status(self, node: NodeId, now_s: float) -> PeerStatus:
        """Whether `node` is up, suspected or down now. Also records when a suspicion began."""
        if self.phi(node, now_s) < self.suspect_phi:
            return PeerStatus.UP
        heard = self._histories[node]
        if heard.suspected_since_s is None:
            heard.suspected_since_s = now_s
        if now_s - heard.suspected_since_s >= self.down_after_s:
            return PeerStatus.DOWN
        return PeerStatus.SUSPECT

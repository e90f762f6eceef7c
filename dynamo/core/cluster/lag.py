"""Detects a lagging node: one that responds to heartbeats while its disk or network is too slow.

A node's *delay* is its round-trip time to a majority plus the duration of its commits, or of its
reads if they take longer. Time spent waiting for disk space to store a placement also counts as
delay.

A node is lagging if its delay is both long and several times the median delay of the reachable
storage nodes, including itself. If all nodes are slow, none is considered to be lagging. The lower
median is used because a node on a bad network may reach only one of its two peers.
"""

import math
from collections.abc import Sequence
from statistics import median_low
from typing import Final

CHECK_INTERVAL_S: Final = 0.5

DELAY_S_MAX: Final = 0.5
"""The delay up to which a node never counts as lagging.

A command can take five times the node's delay, and must end within its timeout of 4 s.
"""

DELAY_RATIO_MAX: Final = 4

SLOW_CHECKS_MIN: Final = 3
"""The number of consecutive slow checks after which a node is considered to be lagging.

A single slow disk flush or lost packet is not enough.
"""

PROBATION_S_MIN: Final = 5.0
PROBATION_S_MAX: Final = 160.0
"""The bounds of the probation period, for which a lagging node must keep up in order to recover.

Each relapse doubles the probation, so that the node's state does not flap. The minimum applies
while most nodes are lagging, because nodes that stall in turn would otherwise all be on probation
together.
"""

RELAPSE_S_MAX: Final = 600.0
"""How long a node must keep up before its probation is reset.

If it lags again sooner, the time that it needs to recover (the probation) doubles.
"""

EVIDENT_ROUND_TRIP_S: Final = 1.5
"""The round-trip time above which a node would need about 5 s to detect and report its lag."""


def is_lag_evident(round_trip_s: float, own_delay_s: float) -> bool:
    """Whether to treat a peer that reports being slow as lagging before it has confirmed that."""
    return round_trip_s > max(EVIDENT_ROUND_TRIP_S, DELAY_RATIO_MAX * own_delay_s)


class LagDetector:
    """Decides whether this node itself lags. Callers pass the current time.

    Attributes:
        is_slow: the last check found the node far slower than its peers.
        is_lagging: the node is slow, or is still on probation after having been slow.
    """

    def __init__(self) -> None:
        self.is_slow = False
        self.is_lagging = False
        self._slow_checks = 0
        self._last_slow_at_s = -math.inf
        self._probation_s = PROBATION_S_MIN

    def check(
        self, delay_s: float, peers_s: Sequence[float | None], now_s: float, *, is_needed: bool
    ) -> None:
        """Update `is_lagging` by comparing this node's delay with the delays of its peers.

        A peer's unknown delay (None) counts as a long one. `is_needed` says that the cluster cannot
        avoid this node, as when most nodes lag. The node then recovers after keeping up for only
        `PROBATION_S_MIN`.
        """
        self._slow_checks = self._slow_checks + 1 if delay_s > DELAY_S_MAX else 0
        usual_s = median_low(
            [delay_s, *(math.inf if peer_s is None else peer_s for peer_s in peers_s)]
        )
        kept_up_s = now_s - self._last_slow_at_s
        self.is_slow = self._slow_checks >= SLOW_CHECKS_MIN and delay_s > DELAY_RATIO_MAX * usual_s
        if self.is_slow:
            if not self.is_lagging:
                doubled_s = min(2 * self._probation_s, PROBATION_S_MAX)
                self._probation_s = doubled_s if kept_up_s < RELAPSE_S_MAX else PROBATION_S_MIN
            self.is_lagging = True
            self._last_slow_at_s = now_s
        elif kept_up_s >= (PROBATION_S_MIN if is_needed else self._probation_s):
            self.is_lagging = False

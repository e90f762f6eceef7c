"""Decides whether a node lags: it answers heartbeats, but its disk or network does not keep up.

A node's *delay* is its round trip to a majority plus the time that its commits take. It lags if
that is long, and several times the delay of half the nodes that it reaches, itself included. So if
all are slow, none lags. Half is enough, as a node on a bad network may reach one of two peers only.
"""

import math
from collections.abc import Sequence
from statistics import median_low
from typing import Final

CHECK_INTERVAL_S: Final = 0.5

DELAY_S_MAX: Final = 0.5
"""No node lags up to this delay. A command takes up to five delays, and has 4 s."""

FACTOR: Final = 4

SLOW_CHECKS_MIN: Final = 3
"""One slow flush or lost packet demotes no node."""

PROBATION_S_MIN: Final = 5.0
PROBATION_S_MAX: Final = 160.0
"""How long a node must keep up to recover. Each relapse doubles it, so that nothing flaps."""

RELAPSE_S_MAX: Final = 600.0
"""A node that has kept up for this long starts with the shortest probation again."""


class LagDetector:
    """One node's verdict on itself. Callers pass the current time."""

    def __init__(self) -> None:
        self.is_lagging = False
        self._slow_checks = 0
        self._behind_at_s = -math.inf
        self._probation_s = PROBATION_S_MIN

    def check(self, delay_s: float, peers_s: Sequence[float | None], now_s: float) -> None:
        """Compare the own delay with those of peers. An unknown one supports the last verdict."""
        self._slow_checks = self._slow_checks + 1 if delay_s > DELAY_S_MAX else 0
        unknown_s = 0.0 if self.is_lagging else math.inf
        usual_s = median_low([delay_s, *(unknown_s if one is None else one for one in peers_s)])
        limit_s, kept_up_s = max(DELAY_S_MAX, FACTOR * usual_s), now_s - self._behind_at_s
        if self.is_lagging:
            if delay_s > limit_s / 2:  # a delay near the limit must not flap
                self._behind_at_s = now_s
            elif kept_up_s >= self._probation_s:
                self.is_lagging = False
        elif delay_s > limit_s and self._slow_checks >= SLOW_CHECKS_MIN:
            doubled_s = min(2 * self._probation_s, PROBATION_S_MAX)
            self._probation_s = doubled_s if kept_up_s < RELAPSE_S_MAX else PROBATION_S_MIN
            self.is_lagging, self._behind_at_s = True, now_s

"""The cluster time: a node's own wall clock, unless a majority of the clocks contradicts it.

A node whose clock is 30 s fast would never return a value with a TTL of 10 s if it trusted that
clock alone. Each node therefore tracks the offset of every wall clock from its own monotonic clock,
which does not jump. Each machine that holds data has one vote, and an offset is only accurate to
within the round trip that measured it. If more than half of the votes are certainly ahead of the
local clock, or certainly behind it, the cluster time is the nearest time for which that is no
longer true. With three exact clocks, this is their median.
"""

import math
from collections.abc import Collection
from typing import NamedTuple


class ClockOffset(NamedTuple):
    """Lower and upper bounds on how far a wall clock is ahead of this node's monotonic clock."""

    low_ms: float
    high_ms: float

    def gap_ms(self, other: "ClockOffset") -> float:
        """The smallest possible difference between two clocks; 0 if their bounds overlap."""
        return max(self.low_ms - other.high_ms, other.low_ms - self.high_ms, 0)

    def intersect_with(self, earlier: "ClockOffset", drift_ms: float) -> "ClockOffset":
        """Narrow these bounds with an earlier measurement, since a slow reply gives wide ones.

        The earlier bounds are first widened by `drift_ms`, and ignored if they do not overlap.
        """
        low_ms = max(self.low_ms, earlier.low_ms - drift_ms)
        high_ms = min(self.high_ms, earlier.high_ms + drift_ms)
        return ClockOffset(low_ms, high_ms) if low_ms <= high_ms else self


class ClockAgreement(NamedTuple):
    """What the machines' clocks agree on, with one vote each.

    The defaults apply to a node that has not measured any other clock.

    Attributes:
        offset: the range of wall-clock offsets (`ClockOffset`) that no majority of the votes
            contradicts.
        tie_ms: if the votes are split evenly, the smallest gap between the two halves; otherwise 0.
        passed_ms: an offset that the clocks of a majority have certainly reached. The majority is
            of all machines, including those that did not vote.
    """

    offset: ClockOffset = ClockOffset(-math.inf, math.inf)
    tie_ms: float = 0
    passed_ms: float = -math.inf


def compute_clock_agreement(votes: Collection[ClockOffset], machines: int) -> ClockAgreement:
    """Combine the clock offsets in `votes`. `machines` also counts those whose clock is unknown."""
    if not votes:
        return ClockAgreement()
    lows = sorted((vote.low_ms for vote in votes), reverse=True)
    highs = sorted(vote.high_ms for vote in votes)
    middle = len(votes) // 2
    majority = machines // 2 + 1
    tie_ms = 0 if len(votes) % 2 else max(lows[middle - 1] - highs[middle - 1], 0)
    passed_ms = lows[majority - 1] if len(votes) >= majority else -math.inf
    return ClockAgreement(ClockOffset(lows[middle], highs[middle]), tie_ms, passed_ms)

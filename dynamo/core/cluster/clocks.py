"""The cluster time: a node's own wall clock, unless a majority of the clocks contradicts it.

By its own clock alone, a node that is 30 s ahead would never show a value with a TTL of 10 s. So
each node keeps the offsets of its peers' wall clocks from its own monotonic clock, which does not
jump. An offset is known only to within the round trip that measured it. If more than half of all
clocks are surely later than the own one, or surely earlier, the time is the nearest one at which
this no longer holds. With three exact clocks, that is their median.
"""

import math
from collections.abc import Collection
from typing import NamedTuple


class Offset(NamedTuple):
    """The least and the most by which a time is ahead of this node's monotonic clock."""

    low_ms: float
    high_ms: float


ANY_OFFSET = Offset(-math.inf, math.inf)


def agreed_offset(peers: Collection[Offset]) -> Offset:
    """The offsets that no majority of these clocks and the own one contradicts."""
    majority = (len(peers) + 1) // 2 + 1
    if len(peers) < majority:
        return ANY_OFFSET
    lows = sorted((one.low_ms for one in peers), reverse=True)
    highs = sorted(one.high_ms for one in peers)
    return Offset(lows[majority - 1], highs[majority - 1])

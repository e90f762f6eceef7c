"""The delay on a stream that gives each chunk a random delay but keeps their order. Pure.

Delays are uniform from `latency - jitter` to `latency + jitter`, with distribution F. If chunks
arrive at random at `rate_hz`, the chance that one is at most x late is

    F(x) exp(-rate * integral of 1 - F(x + s) over s >= 0)

The first factor is its own delay. The second is the chance that no earlier chunk holds it up.
"""

import math


def percent_within_delay(
    late_ms: float, latency_ms: float, jitter_ms: float, rate_hz: float
) -> float:
    """The percentage of chunks that are delayed by at most `late_ms`."""
    lowest_ms = latency_ms - jitter_ms
    highest_ms = latency_ms + jitter_ms
    if late_ms >= highest_ms:
        return 100.0
    if late_ms < lowest_ms:
        return 0.0
    width_ms = highest_ms - lowest_ms
    held_up_ms = (highest_ms - late_ms) ** 2 / (2 * width_ms)
    own = (late_ms - lowest_ms) / width_ms
    return 100 * own * math.exp(-rate_hz / 1000 * held_up_ms)


def median_delay_ms(latency_ms: float, jitter_ms: float, rate_hz: float) -> float:
    """The median delay of a chunk, including the time that earlier chunks hold it up."""
    low_ms = latency_ms - jitter_ms
    high_ms = latency_ms + jitter_ms
    while high_ms - low_ms > 0.1:
        middle_ms = (low_ms + high_ms) / 2
        if percent_within_delay(middle_ms, latency_ms, jitter_ms, rate_hz) < 50:
            low_ms = middle_ms
        else:
            high_ms = middle_ms
    return high_ms

"""Summarizes a stream of requests in bounded memory, and tells real skew from sampling noise."""

import math
from typing import Final, Generic, TypeVar

_T = TypeVar("_T")

SAMPLE_EVERY: Final = 16
"""One in this many requests is sampled, on average."""

COUNTED_KEYS_MAX: Final = 256

_OUTLIER_FACTOR: Final = 3
_CHANCE_MAX: Final = 1e-5

_EXPECTED_MIN: Final = 0.75
"""Nodes report only keys with two samples, so two samples on many nodes must not be an outlier."""


class FrequentKeyCounter(Generic[_T]):
    """Counts keys in bounded memory (Misra and Gries, "Finding repeated elements", 1982).

    Attributes:
        counts: the approximate count of each frequent key. After n calls of `add`, a count is too
            low by at most n / `COUNTED_KEYS_MAX`.
        has_overflowed: there were more than `COUNTED_KEYS_MAX` distinct keys.
    """

    def __init__(self) -> None:
        self.counts: dict[_T, int] = {}
        self.has_overflowed = False

    def add(self, key: _T) -> None:
        """Count a key once, in amortised constant time."""
        counts = self.counts
        if key in counts:
            counts[key] += 1
        elif len(counts) < COUNTED_KEYS_MAX:
            counts[key] = 1
        else:
            self.has_overflowed = True
            self.counts = {other: count - 1 for other, count in counts.items() if count > 1}


def mean_of_others(samples: float, total_samples: float, distinct: int) -> float:
    """Estimate the mean number of samples per key, apart from one key that has `samples`."""
    mean = (total_samples - samples) / max(distinct - 1, 1)
    # Keys without samples are unknown. If the others average m, all keys average at most 2(m - 1).
    return max(min(mean, 2 * (mean - 1)), _EXPECTED_MIN)


def is_outlier(samples: float, expected: float) -> bool:
    """Whether a count is several times the expected one, and chance is unlikely to explain it.

    The probability is the Chernoff bound for a Poisson distribution. At least 9 samples are needed.
    """
    expected = max(expected, 1)
    if samples < _OUTLIER_FACTOR * expected:
        return False
    log_chance = samples - expected - samples * math.log(samples / expected)
    return log_chance <= math.log(_CHANCE_MAX)

"""Confidence intervals for a measured percentage, when both keys and requests are random samples.

The requests for one key are correlated: during a network partition, the key's primaries mostly
decide their outcome. Each key is therefore one cluster of a cluster sample, and the percentage is a
ratio estimate. Its variance gives an effective sample size, which is used in Wilson's interval
(Korn and Graubard, Survey Methodology 24, 1998).
"""

from collections import Counter
from collections.abc import Hashable, Iterable
from math import sqrt
from statistics import NormalDist
from typing import Final, NamedTuple

from chaos.checkers.support.percentage import Percentage

CONFIDENCE_PERCENT: Final = 95

_Z: Final = NormalDist().inv_cdf(0.5 + CONFIDENCE_PERCENT / 200)


class PercentageEstimate(NamedTuple):
    """A percentage and its confidence interval."""

    percent: float
    interval: tuple[float, float]


def estimate_proportion(outcomes: Iterable[tuple[Hashable, bool]]) -> PercentageEstimate:
    """The percentage of true outcomes among (key, outcome) pairs, with its confidence interval.

    With fewer than two keys, the interval is 0 to 100%.
    """
    totals = Counter[Hashable]()
    hits = Counter[Hashable]()
    for key, is_hit in outcomes:
        totals[key] += 1
        if is_hit:
            hits[key] += 1
    count = totals.total()
    keys = len(totals)
    share = hits.total() / count if count else 0.0
    if keys < 2:
        return PercentageEstimate(Percentage(hits.total(), count), (0.0, 100.0))
    quantile = _student_t_quantile(keys - 1)
    # Keys that were not sampled may behave differently, even if the sample shows no variance.
    # `unseen` is an upper bound for their fraction.
    _, unseen = wilson_interval(
        0.0, count**2 / sum(total**2 for total in totals.values()), quantile
    )
    low, high = min(share, 1 - unseen), max(share, unseen)
    if 0 < share < 1:
        residuals = sum((hits[key] - share * total) ** 2 for key, total in totals.items())
        variance = residuals / count**2 * keys / (keys - 1)
        effective = min(count, share * (1 - share) / variance) if variance else count
        half_step = 0.5 / effective  # continuity correction
        low = min(low, wilson_interval(max(0.0, share - half_step), effective, quantile)[0])
        high = max(high, wilson_interval(min(1.0, share + half_step), effective, quantile)[1])
    return PercentageEstimate(Percentage(hits.total(), count), (100 * low, 100 * high))


def _student_t_quantile(degrees: int) -> float:
    """The quantile of Student's t that corresponds to `_Z` (Abramowitz and Stegun, 26.7.5)."""
    second = (5 * _Z**5 + 16 * _Z**3 + 3 * _Z) / (96 * degrees**2)
    return _Z + (_Z**3 + _Z) / (4 * degrees) + second


def wilson_interval(share: float, count: float, quantile: float = _Z) -> tuple[float, float]:
    """The confidence interval of a fraction of `count` independent cases."""
    added = quantile**2 / count
    middle = (share + added / 2) / (1 + added)
    half = sqrt(added * share * (1 - share) + added**2 / 4) / (1 + added)
    return max(0.0, min(share, middle - half)), min(1.0, max(share, middle + half))

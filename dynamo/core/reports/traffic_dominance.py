"""Decides whether a client or bucket was far busier than all others during the same period."""

from collections.abc import Iterable, Sequence
from typing import Final

from dynamo.core.reports.sampling import is_outlier

_MARGIN_SAMPLES: Final = 2
"""Added to the others' count, which is also a sample and can be low by chance."""


def dominates(samples: float, other_samples: Iterable[float]) -> bool:
    """Whether a count far exceeds all others. Being the only active client is not unusual."""
    highest = max(other_samples, default=0)
    return highest > 0 and is_outlier(samples, highest + _MARGIN_SAMPLES)


def dominated_an_interval(history: Sequence[int], others: Sequence[Sequence[int]]) -> bool:
    """Whether any count in `history` dominates the others' counts at that time.

    Adjacent intervals are included, because each node starts its intervals at different times.
    """
    for index, samples in enumerate(history):
        nearby = slice(max(index - 1, 0), index + 2)
        if dominates(samples, (count for other in others for count in other[nearby])):
            return True
    return False

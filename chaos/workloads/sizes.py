"""The sizes of workloads: how many keys they can place, and how large their values are."""

from random import Random
from typing import Final

CANDIDATE_KEYS: Final = 64
"""One key for each ring partition, once a load's seed has renamed them into distinct partitions."""

PLACED_KEYS_MAX: Final = {"proportional": CANDIDATE_KEYS, "minority": 16}
"""The most keys that each `placement` of an experiment file can provide."""

_FILLED_BYTES_MIN: Final = 4 * 1024
_FILLED_BYTES_MAX: Final = 400 * 1024

_SCALE_BYTES: Final = 800
"""A value is longer than B bytes with a chance of 800 / B (a Pareto distribution)."""


def draw_filler_bytes(rng: Random) -> int:
    """Choose the number of padding bytes for a value at random.

    Four in five values have no padding. One in 20 is longer than 16 KiB, and one in 250 is longer
    than 200 KiB. The average is 4.5 KB.
    """
    size = int(_SCALE_BYTES * rng.paretovariate(1.0))
    return 0 if size < _FILLED_BYTES_MIN else min(size, _FILLED_BYTES_MAX)

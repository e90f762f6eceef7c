"""Random sizes of values, for workloads that do not measure the cost of size."""

from random import Random
from typing import Final

_FILLED_BYTES_MIN: Final = 4 * 1024
_FILLED_BYTES_MAX: Final = 400 * 1024

_SCALE_BYTES: Final = 800
"""A value is longer than B bytes with a chance of 800 / B (a Pareto distribution)."""


def draw_filler_bytes(rng: Random) -> int:
    """Draw the number of padding bytes for a value.

    Four of five have none. One in 20 is longer than 16 KiB, one in 250 than 200 KiB; the average is
    4.5 KB.
    """
    size = int(_SCALE_BYTES * rng.paretovariate(1.0))
    return 0 if size < _FILLED_BYTES_MIN else min(size, _FILLED_BYTES_MAX)

"""How long a read may wait for its key's hints, so that the wait never makes it fail."""

from typing import Final

LEVEL: Final = 11
"""The feature level from which reads wait for hints."""

WAIT_S_MAX: Final = 1.0

_SHARE_OF_TIME_LEFT: Final = 0.25
"""A read can wait in up to three steps: for the local copy, in a batch, and on the slow path."""


def hint_wait_ms(level: int, time_left_s: float) -> int:
    """How long the next step of a read may wait, given the cluster's feature level."""
    if level < LEVEL or time_left_s <= 0:
        return 0
    return int(1000 * min(WAIT_S_MAX, _SHARE_OF_TIME_LEFT * time_left_s))

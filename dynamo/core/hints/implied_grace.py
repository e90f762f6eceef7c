"""Conveys a read's grace period through its time limit, while the cluster may contain 0.12.0.

That release has no field for the grace period, and sends limits of at most one second. Until the
cluster reaches `GRACE_LEVEL`, the size of the limit therefore tells a replica how to wait:

    up to 300 ms   The read has no grace period.
    up to 1 s      It could lose data, so a holder that answers probes is awaited, as in 0.12.0.
    longer         The part beyond one second is its grace period.

The limit remains a valid limit, which is all that a replica of 0.12.0 takes from it.
"""

from typing import Final

GRACE_LEVEL: Final = 12
"""The feature level from which a read states its grace period in a field of its own."""

_WITHOUT_GRACE_MS_MAX: Final = 300
_OLD_LIMIT_MS_MAX: Final = 1000


def limit_implying_grace(limit_ms: int, grace_ms: int) -> int:
    """The limit to send. A read with a short timeout cannot imply all of its grace period."""
    if grace_ms <= 0:
        return min(limit_ms, _WITHOUT_GRACE_MS_MAX)
    return min(limit_ms, _OLD_LIMIT_MS_MAX + grace_ms)


def implied_grace_ms(limit_ms: int) -> int:
    """The grace period that a limit implies."""
    return max(limit_ms - _OLD_LIMIT_MS_MAX, 0)


def may_have_unstated_grace(limit_ms: int) -> bool:
    """Whether a read with this limit could lose data, although it implies no grace period."""
    return _WITHOUT_GRACE_MS_MAX < limit_ms <= _OLD_LIMIT_MS_MAX

"""What checkers found of single operations, for the pictures that colour them."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Anomalies:
    """The indexes of a trial's stale reads and lost writes; None if they were not checked."""

    stale: frozenset[int] | None = None
    lost: frozenset[int] | None = None


NO_ANOMALIES = Anomalies()

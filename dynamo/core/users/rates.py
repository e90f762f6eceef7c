"""Limits how often something may happen, for each of many subjects (token buckets)."""

from collections.abc import Hashable
from typing import Final

SUBJECTS_MAX: Final = 4096
"""The most subjects that a limiter tracks. Beyond it, the least recently seen is forgotten."""


class RateLimiter:
    """A token bucket for each subject: `count` events per `period_s`, in bursts up to `count`.

    For each subject it stores no token count, but the time at which the bucket is full again
    (GCRA).
    """

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._full_at_s: dict[Hashable, float] = {}

    def acquire_or_get_wait_s(
        self, subject: Hashable, count: int, now_s: float, events: int = 1
    ) -> float:
        """Count events and return 0, or refuse them and return the seconds until one is allowed.

        Several events are allowed together as soon as one is, and later events wait longer.
        Otherwise a batch of more than `count` could never pass.
        """
        before_s = max(self._full_at_s.pop(subject, now_s), now_s)
        share_s = self._period_s / count
        wait_s = before_s + share_s - now_s - self._period_s
        is_allowed = wait_s < 1e-9  # tolerates rounding errors
        self._full_at_s[subject] = before_s + events * share_s if is_allowed else before_s
        if len(self._full_at_s) > SUBJECTS_MAX:
            del self._full_at_s[next(iter(self._full_at_s))]
        return 0.0 if is_allowed else wait_s

    def charge(self, subject: Hashable, count: int, now_s: float, events: int) -> None:
        """Count events that have happened already, so that later ones wait for longer."""
        if self.acquire_or_get_wait_s(subject, count, now_s, events):
            self._full_at_s[subject] += events * self._period_s / count

    def forget(self, subject: Hashable) -> None:
        """Reset a subject's rate limit to a full bucket."""
        self._full_at_s.pop(subject, None)

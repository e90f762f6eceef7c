"""Remembers the first attempts of recent writes, so that a resent copy is recognized.

In an ordinary bucket, a first attempt leaves no record in its key once its value is replaced. An
unchanged copy, as a browser sends after a connection reset, would then fail its condition. Its
client would take that for a lost race, and apply its change again.
"""

from typing import Final

from dynamo.core.retries.attempts import Attempt
from dynamo.errors import OutcomeUnknown

GENERATION_SIZE: Final = 2**15
"""Between one and two times this many attempts are remembered, in about 70 bytes each."""


class RecentAttempts:
    """A bounded set of attempts. Keys are encoded, and times are cluster times."""

    def __init__(self) -> None:
        self._newer: set[int] = set()
        self._older: set[int] = set()
        self._older_until_ms = -1
        self._forgotten_until_ms = -1

    def add(self, key: bytes, attempt: Attempt, now_ms: int) -> None:
        """Remember an attempt."""
        if len(self._newer) >= GENERATION_SIZE:
            self._forgotten_until_ms = self._older_until_ms
            self._older_until_ms = now_ms
            self._older = self._newer
            self._newer = set()
        self._newer.add(hash((key, attempt.key)))

    def discard(self, key: bytes, attempt: Attempt) -> None:
        """Forget an attempt that has had no effect."""
        self._newer.discard(name := hash((key, attempt.key)))
        self._older.discard(name)

    def contains(self, key: bytes, attempt: Attempt) -> bool:
        """Whether the attempt is remembered."""
        name = hash((key, attempt.key))
        return name in self._newer or name in self._older

    def may_have_forgotten(self, attempt: Attempt) -> bool:
        """Whether the attempt is so old that it may have been added, and then dropped."""
        return attempt.time_ms <= self._forgotten_until_ms


def resent_copy_error() -> OutcomeUnknown:
    """The error for a request that would be refused, although a copy may have been applied."""
    return OutcomeUnknown(
        "an earlier copy of this request may have been applied, and the key has changed since;"
        " read the key to find out"
    )

"""What announces comes after what it announces, so that no worker sees an id before its data.

The key requests of a pipeline run side by side. One that pushes to a list waits for its turn, and
is withheld if a write before it has failed. Nobody knows beforehand whether a script pushes or
publishes. So it is tried at once, has no effect if it does, and is then repeated in its turn.
"""

from collections.abc import Sequence

from dynamo.errors import DynamoError, NotReady


class OutOfTurn(Exception):
    """A key request announces, and has had no effect because its turn has not come."""


def withheld() -> DynamoError:
    """The error of what announces, after a write that has failed."""
    return NotReady("an earlier write of its pipeline has failed; send both again")


class AnnouncementOrder:
    """The turns of the key requests of one pipeline, by their places.

    A key request has its turn when all earlier ones have ended, and the others of its MULTI have
    ended or wait for their own turns.
    """

    def __init__(self, ends: Sequence[int]) -> None:
        """`ends` has for each key request the first place after its command or MULTI."""
        self._ends = ends
        self._ended: set[int] = set()
        self._waiting: set[int] = set()
        self._first_open = self._first_at_work = 0
        self._first_failed_write = len(ends)

    def may_announce(self, at: int) -> bool:
        """Whether a key request has its turn, and is not withheld."""
        return self._has_turn(at) and self._first_failed_write >= self._ends[at]

    def wait(self, at: int) -> None:
        """A key request is `OutOfTurn`. Raises `withheld` if waiting cannot help."""
        if self._first_failed_write < self._ends[at]:
            raise withheld()
        self._waiting.add(at)

    def end(self, at: int, *, is_failed_write: bool) -> None:
        """A key request has its result."""
        self._ended.add(at)
        if is_failed_write:
            self._first_failed_write = min(self._first_failed_write, at)

    def next_turn(self) -> int | None:
        """The key request whose wait is over, if any. Must follow `wait` and `end`."""
        while self._first_open in self._ended:
            self._first_open += 1
        while self._first_at_work in self._ended or self._first_at_work in self._waiting:
            self._first_at_work += 1
        if (at := self._first_open) not in self._waiting or not self._has_turn(at):
            return None
        self._waiting.remove(at)
        return at

    def _has_turn(self, at: int) -> bool:
        return at == self._first_open and max(at + 1, self._first_at_work) >= self._ends[at]

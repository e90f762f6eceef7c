"""Decides when a node in a minority ends a watch, so that a proxy can move it. Pure.

The node cannot know whether the proxy reaches a better node. It therefore serves the watches that
return, and ends them again at growing intervals.
"""

from itertools import count
from typing import Final

from dynamo.features.watches.api.watch import Watch

FIRST_WAIT_S: Final = 3.0
"""A shorter loss of the majority ends no watch."""

STAY_S_MIN: Final = 4.0
STAY_S_MAX: Final = 30.0
"""Within these limits, a new watch stays for half as long as the node has been in the minority."""

STAY_PER_KEY_S: Final = 0.002
"""A watch of many keys stays longer, since each connection begins with all their states."""

FIRST_MOVES_AT_ONCE: Final = 250
LATER_MOVES_AT_ONCE: Final = 10

_SPREAD: Final = (1.0, 0.8, 1.1, 0.7, 1.2, 0.9, 1.3)
"""Equal intervals could keep a watch in step with a proxy's round robin."""


class WatchMoves:
    """The watches whose clients may reach another node when they reconnect."""

    def __init__(self) -> None:
        self._opened_s: dict[Watch, float] = {}
        self._spreads: dict[Watch, float] = {}
        self._numbers = count()
        self._minority_since_s: float | None = None
        self._checked_s = 0.0

    def add(self, watch: Watch, now_s: float) -> None:
        """Include a new watch."""
        if now_s - self._checked_s > STAY_S_MAX:
            self._minority_since_s = None  # a node without watches does not check
        self._opened_s[watch] = now_s
        self._spreads[watch] = _SPREAD[next(self._numbers) % len(_SPREAD)]

    def discard(self, watch: Watch) -> None:
        """Forget a watch, if it was included."""
        self._opened_s.pop(watch, None)
        self._spreads.pop(watch, None)

    def take_due(self, now_s: float, *, is_in_minority: bool) -> list[Watch]:
        """The watches to end now. Each call returns a limited number, oldest first."""
        self._checked_s = now_s
        if not is_in_minority:
            self._minority_since_s = None
            return []
        if self._minority_since_s is None:
            self._minority_since_s = now_s
        since_s = self._minority_since_s
        if now_s < since_s + FIRST_WAIT_S:
            return []
        first: list[Watch] = []
        later: list[Watch] = []
        for watch, opened_s in self._opened_s.items():
            if opened_s <= since_s:
                first.append(watch)
            elif now_s >= opened_s + self._stay_s(watch, opened_s - since_s):
                later.append(watch)
        due = first[:FIRST_MOVES_AT_ONCE] + later[:LATER_MOVES_AT_ONCE]
        for watch in due:
            self.discard(watch)
        return due

    def _stay_s(self, watch: Watch, minority_s: float) -> float:
        stay_s = min(max(minority_s / 2, STAY_S_MIN), STAY_S_MAX)
        return stay_s * self._spreads[watch] + STAY_PER_KEY_S * len(watch.shown)

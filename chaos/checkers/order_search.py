"""The search for an order of concurrent calls that a sequential model accepts.

A call takes effect at one instant between its invocation and its return (Herlihy and Wing,
"Linearizability", 1990). The search is Wing and Gong's ("Testing and Verifying Concurrent Objects",
1993), with Lowe's memory of what was tried before ("Testing for Linearizability", 2017).
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Generic, NamedTuple, TypeVar

_Call = TypeVar("_Call")
_State = TypeVar("_State", bound=Hashable)

Move = tuple[Sequence[int], _State]
"""The numbers of the calls that take effect next, and the state after them.

A move without calls is something that happens by itself, such as an expiry.
"""


class Found(NamedTuple, Generic[_Call]):
    """The result of a search: a complete order, or else the longest that was found."""

    complete: bool
    order: list[_Call]


class OrderSearch(ABC, Generic[_Call, _State]):
    """A walk through all orders that the calls' times allow. A subclass is the model.

    Calls and returns lie in a list, by time, that can lose a call and take it back in constant
    time: whatever stands before the list's first return may come next.

    Attributes:
        calls: by their numbers. Those that may never take effect come after all others.
        placed: a bit for each call in the order so far.
        steps: how many it has taken.
    """

    def __init__(
        self, calls: Sequence[_Call], initial: _State, span: Callable[[_Call], tuple[float, float]]
    ) -> None:
        """`calls` are by invocation.

        `span` gives the times of a call's invocation and return. The second is infinite if it may
        take effect at any later time, or never.
        """
        self.calls = sorted(calls, key=lambda call: span(call)[1] == math.inf)
        self.placed = self.steps = 0
        self._initial = initial
        spans = [*map(span, self.calls)]
        self._bounded = sum(until_s < math.inf for _, until_s in spans)
        self._bounded_bits = (1 << self._bounded) - 1
        # Event n is call n, and n + len(calls) its return; then come the list's two ends.
        times_s = [one[side] for side in (0, 1) for one in spans]
        self._head = len(times_s)
        line = [self._head, *sorted(range(self._head), key=times_s.__getitem__), self._head + 1]
        self._next, self._previous = [0] * len(line), [0] * len(line)
        for event, after in pairwise(line):
            self._next[event], self._previous[after] = after, event

    @abstractmethod
    def moves(self, state: _State, ready: list[int]) -> Iterable[Move[_State]]:
        """The moves to try, best first. `ready` has the calls that may be next, by invocation."""

    def run(self, steps_max: int) -> Found[_Call] | None:
        """Search; None if that took more than `steps_max` steps."""
        if not self._bounded:
            return Found(complete=True, order=[])
        path: list[Sequence[int]] = []
        longest = path.copy()
        tried: set[tuple[int, int, int, _State]] = set()
        untried = [self._moves_from(self._initial)]
        while self.steps < steps_max:
            self.steps += 1
            if (move := next(untried[-1], None)) is None:
                if len(path) > len(longest):
                    longest = path.copy()
                if not path:
                    return Found(complete=False, order=self._calls_of(longest))
                untried.pop()
                self.take_back(path.pop())
                continue
            numbers, state = move
            self.place(numbers)
            first = self._first_missing()
            if first >= self._bounded:
                return Found(complete=True, order=self._calls_of([*path, numbers]))
            # Few calls after the first missing one are placed, so this key is small.
            bounded = (self.placed & self._bounded_bits) >> first
            if (here := (first, bounded, self.placed >> self._bounded, state)) in tried:
                self.take_back(numbers)
            else:
                tried.add(here)
                path.append(numbers)
                untried.append(self._moves_from(state))
        return None

    def place(self, numbers: Sequence[int]) -> None:
        """Append calls to the order."""
        for number in numbers:
            self.placed ^= 1 << number
            for event in (number, number + len(self.calls)):
                before, after = self._previous[event], self._next[event]
                self._next[before], self._previous[after] = after, before

    def take_back(self, numbers: Sequence[int]) -> None:
        """Undo the last `place`."""
        for number in reversed(numbers):
            self.placed ^= 1 << number
            for event in (number + len(self.calls), number):
                self._next[self._previous[event]] = self._previous[self._next[event]] = event

    def _first_missing(self) -> int:
        return (self.placed ^ (self.placed + 1)).bit_length() - 1

    def _moves_from(self, state: _State) -> Iterator[Move[_State]]:
        ready, event, count = [], self._head, len(self.calls)
        while (event := self._next[event]) < count:
            ready.append(event)
        return iter(self.moves(state, ready))

    def _calls_of(self, path: Iterable[Sequence[int]]) -> list[_Call]:
        return [self.calls[number] for numbers in path for number in numbers]

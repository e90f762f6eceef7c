"""The search for an order of concurrent calls that a sequential model accepts.

A call takes effect at one instant between its invocation and its return (Herlihy and Wing,
"Linearizability", 1990). The search is Wing and Gong's ("Testing and Verifying Concurrent Objects",
1993), with Lowe's memoization of visited states ("Testing for Linearizability", 2017).
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Generic, NamedTuple, TypeVar

_Call = TypeVar("_Call")
_State = TypeVar("_State", bound=Hashable)

Move = tuple[Sequence[int], _State]
"""One step of the search: the indexes of the calls that take effect next, and the new state.

A step without calls is a spontaneous change of state, such as an expiry.
"""


class SearchResult(NamedTuple, Generic[_Call]):
    """The result of a search: a complete order, or else the longest that was found."""

    complete: bool
    order: list[_Call]


class OrderSearch(ABC, Generic[_Call, _State]):
    """A depth-first search of all orders that the calls' times allow. A subclass gives the model.

    Invocations and returns are kept in a doubly linked list, sorted by time, so a call is removed
    and restored in constant time. Any call that is invoked before the list's first return may be
    next.

    Attributes:
        calls: a call's number is its index here. Calls that may never take effect come after all
            others.
        placed: a bit mask of the calls that are in the order so far.
        steps: the number of search steps so far.
    """

    def __init__(
        self, calls: Sequence[_Call], initial: _State, span: Callable[[_Call], tuple[float, float]]
    ) -> None:
        """`calls` must be sorted by invocation time.

        `span` gives the times of a call's invocation and return. The return time is infinite if the
        call may take effect at any later time, or never.
        """
        self.calls = sorted(calls, key=lambda call: span(call)[1] == math.inf)
        self.placed = self.steps = 0
        self._initial = initial
        spans = list(map(span, self.calls))
        self._bounded = sum(until_s < math.inf for _, until_s in spans)
        self._returned_calls_mask = (1 << self._bounded) - 1
        # Event n is the invocation of call n, and event n + len(calls) is its return. The last two
        # indexes are the head and tail sentinels of the list.
        times_s = [span[side] for side in (0, 1) for span in spans]
        self._head = len(times_s)
        line = [self._head, *sorted(range(self._head), key=times_s.__getitem__), self._head + 1]
        self._next = [0] * len(line)
        self._previous = [0] * len(line)
        for event, after in pairwise(line):
            self._next[event] = after
            self._previous[after] = event

    @abstractmethod
    def possible_moves(self, state: _State, ready: list[int]) -> Iterable[Move[_State]]:
        """The moves to try from `state`, best first.

        `ready` contains the numbers of the calls that may take effect next, oldest first.
        """

    def run(self, steps_max: int) -> SearchResult[_Call] | None:
        """Search for an order of all calls. Returns None if that takes more than `steps_max`."""
        if not self._bounded:
            return SearchResult(complete=True, order=[])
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
                    return SearchResult(complete=False, order=self._calls_of(longest))
                untried.pop()
                self.undo_move(path.pop())
                continue
            numbers, state = move
            self.place_next(numbers)
            first = self._first_missing()
            if first >= self._bounded:
                return SearchResult(complete=True, order=self._calls_of([*path, numbers]))
            # Drop the bits below the first unplaced call, which are all set. Few later calls are
            # placed, so the key in `tried` stays small.
            bounded = (self.placed & self._returned_calls_mask) >> first
            if (here := (first, bounded, self.placed >> self._bounded, state)) in tried:
                self.undo_move(numbers)
            else:
                tried.add(here)
                path.append(numbers)
                untried.append(self._moves_from(state))
        return None

    def place_next(self, numbers: Sequence[int]) -> None:
        """Append the calls with these numbers to the order that the search is building."""
        for number in numbers:
            self.placed ^= 1 << number
            for event in (number, number + len(self.calls)):
                before = self._previous[event]
                after = self._next[event]
                self._next[before] = after
                self._previous[after] = before

    def undo_move(self, numbers: Sequence[int]) -> None:
        """Undo the last `place_next`."""
        for number in reversed(numbers):
            self.placed ^= 1 << number
            for event in (number + len(self.calls), number):
                self._next[self._previous[event]] = self._previous[self._next[event]] = event

    def _first_missing(self) -> int:
        return (self.placed ^ (self.placed + 1)).bit_length() - 1

    def _moves_from(self, state: _State) -> Iterator[Move[_State]]:
        ready = []
        event = self._head
        count = len(self.calls)
        while (event := self._next[event]) < count:
            ready.append(event)
        return iter(self.possible_moves(state, ready))

    def _calls_of(self, path: Iterable[Sequence[int]]) -> list[_Call]:
        return [self.calls[number] for numbers in path for number in numbers]

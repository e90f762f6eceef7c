"""Selects the operations on a register that are checked, and models it for `order_search.py`.

`history_check.py` describes the check and the model's shortcuts.
"""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from chaos.checkers.linearizability.order_search import Move, OrderSearch
from chaos.checkers.linearizability.order_search import SearchResult as SearchResult
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome

State = tuple[str, ...]
"""A register's content: one value or nothing. A read's result is compared with it directly, so a
read that returns several values matches no state.
"""

NOTHING: Final[State] = ()


# ---- selecting operations


class RegisterCall(NamedTuple):
    """An operation on a register.

    Attributes:
        operation: its index.
        state: what it writes or reads.
        until_s: when it returned; infinite if it may take effect at any time, or never.
    """

    operation: int
    client: str
    is_write: bool
    state: State
    from_s: float
    until_s: float

    @property
    def is_indeterminate(self) -> bool:
        return self.until_s == math.inf


def make_register_calls(operations: Iterable[Operation]) -> list[RegisterCall]:
    """The operations that constrain an order, as calls sorted by invocation time."""
    calls = [call for operation in operations if (call := _call(operation)) is not None]
    return sorted(drop_unread_unknown_writes(calls), key=lambda call: (call.from_s, call.operation))


def drop_unread_unknown_writes(calls: Sequence[RegisterCall]) -> list[RegisterCall]:
    """Drop writes with an unknown outcome that nobody read: an order never needs them."""
    read = {call.state for call in calls if not call.is_write}
    return [call for call in calls if not call.is_indeterminate or call.state in read]


def _call(operation: Operation) -> RegisterCall | None:
    is_ok = operation.outcome is RequestOutcome.OK
    if not operation.is_write:
        state = operation.shown if is_ok else None
    elif operation.outcome is RequestOutcome.FAIL:
        state = None
    else:
        state = (operation.written or "",) if operation.action is Action.PUT else NOTHING
    if state is None:
        return None
    until_s = operation.returned_s if is_ok else math.inf
    return RegisterCall(
        operation.index, operation.client, operation.is_write, state, operation.invoked_s, until_s
    )


def operation_indexes(calls: Iterable[RegisterCall]) -> tuple[int, ...]:
    """The index in the history of each call's operation."""
    return tuple(call.operation for call in calls)


# ---- the model


class RegisterSearch(OrderSearch[RegisterCall, State]):
    """Searches for an order in which each read shows the last write."""

    def __init__(
        self, calls: Sequence[RegisterCall], initial: State, *, looks_ahead: bool = True
    ) -> None:
        """`calls` must be sorted by invocation time.

        With `looks_ahead`, the search saves steps by never overwriting a value that has yet to be
        read. Without it, a failed search returns the longest partial order that exists.
        """
        super().__init__(calls, initial, attrgetter("from_s", "until_s"))
        self._looks_ahead = looks_ahead
        self._readers = Counter(call.state for call in calls if not call.is_write)
        self._writers = Counter(call.state for call in calls if call.is_write)

    def possible_moves(self, state: State, ready: list[int]) -> Sequence[Move[State]]:
        writes = []
        for number in ready:
            call = self.calls[number]
            if call.is_write:
                writes.append(((number,), call.state))
            elif call.state == state:
                return [((number,), state)]
        if self._looks_ahead and self._readers[state] and not self._writers[state]:
            return []
        unread = [write for write in writes if not self._readers.get(write[1])]
        return unread[-1:] or writes

    def place_next(self, numbers: Sequence[int]) -> None:
        super().place_next(numbers)
        self._count(self.calls[numbers[0]], -1)

    def undo_move(self, numbers: Sequence[int]) -> None:
        super().undo_move(numbers)
        self._count(self.calls[numbers[0]], 1)

    def _count(self, call: RegisterCall, change: int) -> None:
        counted = self._writers if call.is_write else self._readers
        counted[call.state] += change

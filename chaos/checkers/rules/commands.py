"""Checks that the Redis commands on each key are linearizable (`recordings/commands.py`).

Each key stores an integer. This module is the sequential model for `order_search.py`, which places
the commands in an order, one by one. The shortcuts for registers are not valid for commands that
both read and write, so this model prunes the search in two other ways:

* A command with an unknown outcome may take effect at any later time, so it is placed only right
  before a reply that cannot be explained without it. The integer in that reply shows which such
  commands are needed, so they add no branch to the search.
* Most integers can be the key's value only once. So the search does not advance the value past an
  integer while a command that saw this integer has yet to be placed.
"""

import math
from bisect import insort
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from chaos.checkers.linearizability.history_check import STEPS_MAX, SearchGivenUp
from chaos.checkers.linearizability.order_search import Move, OrderSearch
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.commands import COMMANDS, INCREMENTS, STRIDE, RedisCommand
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import Place, group_by_key

RULE: Final = Rule("Redis commands on each key are linearizable", "key", is_safety=True)

_NOTHING: Final = 0
_NO_NUMBER: Final = -1


class UnexplainedReply(NamedTuple):
    """The first reply that no order explains, and the key's value in the longest order up to it."""

    operation: Operation
    value_before: int

    @property
    def description(self) -> str:
        operation = self.operation
        return (
            f"{operation.note} of {key_path(operation.bucket_and_key)} through {operation.node} at"
            f" {operation.invoked_s:.3f} s returned {' '.join(operation.shown or ('nothing',))},"
            f" but the preceding commands left {self.value_before or 'nothing'}"
        )


def check(trial: Trial, modes: Sequence[str] = ()) -> RuleOutcome:
    """Check that the commands on each key are linearizable.

    Only keys of `modes` are checked; by default, those of the modes that guarantee linearizability.
    """
    keys = commands_by_key(
        trial, modes or [mode.name for mode in trial.head.modes if mode.linearizable]
    )
    results = {place: find_unexplained_reply(own) for place, own in keys.items()}
    sent = [command for own in keys.values() for command in own]
    numbers = {
        "answers": sum(command.is_answered for command in sent),
        "unknown_outcomes": sum(command.outcome is RequestOutcome.INFO for command in sent),
    }
    breaches = [
        Breach(result.description, place=place, at_s=result.operation.invoked_s)
        for place, result in results.items()
        if isinstance(result, UnexplainedReply)
    ]
    given_up = [place for place, result in results.items() if isinstance(result, SearchGivenUp)]
    unknown = [f"the search for {key_path(place)} was abandoned" for place in given_up]
    checked = sum(any(command.is_answered for command in own) for own in keys.values())
    return RULE.judge(trial, checked, numbers, breaches=breaches, unknown=unknown)


def commands_by_key(trial: Trial, modes: Sequence[str]) -> dict[Place, list[Operation]]:
    """The commands on each key of these modes, followed by its last reads."""
    keys = group_by_key(
        operation
        for operation in trial.operations
        if operation.mode in modes and operation.note in COMMANDS
    )
    for read in trial.last_reads:
        if read.bucket_and_key in keys:
            keys[read.bucket_and_key].append(replace(read, note=RedisCommand.GET))
    return keys


def find_unexplained_reply(history: Sequence[Operation]) -> UnexplainedReply | SearchGivenUp | None:
    """Search for a linearizable order of the commands on one initially missing key.

    Returns None if there is such an order, and otherwise why none was found.
    """
    result = _search(history, STEPS_MAX, looks_ahead=True)
    if isinstance(result, UnexplainedReply):  # retry unpruned, to get to the wrong reply itself
        clearer = _search(history, STEPS_MAX // 10, looks_ahead=False)
        return clearer if isinstance(clearer, UnexplainedReply) else result
    return result


def _search(
    history: Sequence[Operation], steps_max: int, *, looks_ahead: bool
) -> UnexplainedReply | SearchGivenUp | None:
    model = _CommandSearch(history, looks_ahead=looks_ahead)
    if (found := model.run(steps_max)) is None:
        return SearchGivenUp(steps=steps_max)
    return None if found.complete else model.furthest


class _CommandSearch(OrderSearch[Operation, int]):
    """Searches for an order of the commands on one key. The state is the key's integer value.

    `furthest` is the latest reply that any partial order has reached; it is reported on failure.
    """

    def __init__(self, history: Sequence[Operation], *, looks_ahead: bool) -> None:
        history = sorted(history, key=attrgetter("invoked_s"))
        answered = [command for command in history if command.is_answered]
        unknown = [
            command
            for command in history
            if command.outcome is RequestOutcome.INFO and command.is_write
        ]
        super().__init__(answered + unknown, _NOTHING, _span)
        is_deleted = any(command.note == RedisCommand.GETDEL for command in history)
        self._finders = _finders(answered, is_deleted=is_deleted) if looks_ahead else {}
        self._answered_count = len(answered)
        self.furthest: UnexplainedReply | None = None

    def possible_moves(self, state: int, ready: list[int]) -> Iterator[Move[int]]:
        options = {call: self.calls[call] for call in ready if call < self._answered_count}
        unknown = {call: self.calls[call] for call in ready if call >= self._answered_count}
        due = min(options.values(), key=attrgetter("returned_s"))
        if self.furthest is None or due.returned_s > self.furthest.operation.returned_s:
            self.furthest = UnexplainedReply(due, state)
        self.steps += len(options) - 1
        # The two lowest values since the last assignment that unplaced commands have seen.
        finders = self._finders.get(state // STRIDE, ())
        waiting = list(islice((finder for finder in finders if not finder[1] & self.placed), 2))
        for call, command in _reads_first(options, state).items():
            found, leaves = _effect(command, state)
            wanted = next((number for number, bit in waiting if bit != 1 << call), None)
            if wanted is not None and not state <= found <= leaves <= wanted:
                continue
            if (needed := _bridge(state, found, unknown)) is not None:
                yield [*needed, call], leaves


def _span(command: Operation) -> tuple[float, float]:
    return command.invoked_s, command.returned_s if command.is_answered else math.inf


def _finders(
    answered: Sequence[Operation], *, is_deleted: bool
) -> dict[int, list[tuple[int, int]]]:
    """The values that commands saw, sorted and each with its command's bit, by `value // STRIDE`.

    Values counted up from a missing key are left out if there is a delete, since they can recur.
    """
    finders = defaultdict[int, list[tuple[int, int]]](list)
    for number, command in enumerate(answered):
        if (found := _effect(command, _NO_NUMBER)[0]) >= (STRIDE if is_deleted else _NOTHING):
            insort(finders[found // STRIDE], (found, 1 << number))
    return finders


def _reads_first(options: dict[int, Operation], held: int) -> dict[int, Operation]:
    """If a command only reads the current value `held`, return it alone; else all `options`.

    Such a read changes nothing, so placing it first rules out no order.
    """
    reads = (call for call, command in options.items() if _effect(command, held) == (held, held))
    return {call: options[call] for call in islice(reads, 1)} or options


def _effect(command: Operation, held: int) -> tuple[int, int]:
    """The key's value before and after a command that received a reply."""
    text = " ".join(command.shown or ())
    shown = int(text) if text.isdecimal() else _NO_NUMBER if text else _NOTHING
    if command.note in INCREMENTS:
        return shown - 1, shown
    if command.note == RedisCommand.GET or (command.note == RedisCommand.SET_NX and shown):
        return shown, shown
    return held if command.note == RedisCommand.SET else shown, _assigned(command)


def _assigned(command: Operation) -> int:
    return _NOTHING if command.note == RedisCommand.GETDEL else int(command.written or "")


def _bridge(held: int, wanted: int, unknown: dict[int, Operation]) -> list[int] | None:
    """The fewest commands of unknown outcome that change the key from `held` to `wanted`.

    Returns None if no such commands exist.
    """
    if held == wanted:
        return []
    increments = [call for call, command in unknown.items() if command.note in INCREMENTS]
    writers = {
        _assigned(command): call
        for call, command in unknown.items()
        if command.note not in INCREMENTS
    }
    base = wanted - wanted % STRIDE
    calls = []
    if not base <= held < wanted:
        if base not in writers:
            return None
        calls = [writers[base]]
        if held != _NOTHING and unknown[writers[base]].note == RedisCommand.SET_NX:
            if _NOTHING not in writers:
                return None
            calls.insert(0, writers[_NOTHING])
        held = base
    return calls + increments[: wanted - held] if wanted - held <= len(increments) else None

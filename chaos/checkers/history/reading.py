"""Parses a history file into operations; docs/reference/histories.md has the format.

Ambiguous input is rejected with its line number, because a misread history could make a correct
store fail the check.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice, pairwise
from operator import attrgetter
from typing import Final, TypeVar

import msgspec

from chaos.checkers.history.entries import JsonEntry, parse_entries
from chaos.checkers.history.instants import ClockKind, parse_instant
from chaos.checkers.history.spellings import SpellingNormalizer
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.errors import RecordingError

OPERATIONS_MAX: Final = 200_000

OF_A_KEY_MAX: Final = 10_000
"""The maximum operations on one key. Each read is compared with each write, which is quadratic."""

ONE_VALUE: Final = ConsistencyMode(r=1, w=1, n=1, sloppy=False, conflicts=Conflicts.LWW)
"""The mode for any store that keeps one value for a key. Only its `conflicts` field matters."""

_ACTIONS: Final = {"read": Action.GET, "write": Action.PUT, "delete": Action.DELETE}
_OUTCOMES: Final = {
    "ok": RequestOutcome.OK,
    "fail": RequestOutcome.FAIL,
    "unknown": RequestOutcome.INFO,
}

_DAY_S: Final = 86_400.0

_LETTERS_MAX: Final = 80

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationHistory:
    """A parsed history of client operations.

    Attributes:
        operations: the operations in file order, indexed from 1.
        positions: each operation's position in the file, such as `line 7`.
        contexts: for each write with a `saw` field, an artificial read of those values, on which
            the write is based. Empty if the store keeps only one value for a key.
        keeps_siblings: reads have the field `values`, so the store keeps concurrent values.
    """

    operations: tuple[Operation, ...]
    positions: tuple[str, ...]
    contexts: tuple[Operation, ...] = ()
    keeps_siblings: bool = False

    @property
    def modes(self) -> tuple[ConsistencyMode, ...]:
        """The consistency modes to pass to the checkers; empty if the store keeps siblings."""
        return () if self.keeps_siblings else (ONE_VALUE,)

    def operation(self, index: int) -> Operation:
        return self.operations[index - 1]

    def position(self, index: int) -> str:
        """An operation's position in the file."""
        return self.positions[index - 1]


def read_history(content: bytes) -> OperationHistory:
    """Parse the history in a file.

    Raises:
        RecordingError: the history is invalid. The message gives the position, and the expected and
            actual input.
    """
    reader = _Reader(SpellingNormalizer(islice(parse_entries(content), OPERATIONS_MAX)))
    for entry in parse_entries(content):
        reader.add(entry)
    return reader.history()


def is_lab_history(content: bytes) -> bool:
    """Whether this is the `history.jsonl` of a lab run, which has a different format."""
    try:
        msgspec.json.decode(content.partition(b"\n")[0], type=Operation)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
    return True


@dataclass(slots=True)
class _Reader:
    """Builds a `OperationHistory` from the entries of a file, one at a time.

    Attributes:
        ids: where each `id` was found.
        of_keys: how many operations each key has.
        clock: the form of the file's first time, and its position. All times must have that form.
    """

    spellings: SpellingNormalizer
    operations: list[Operation] = field(default_factory=list)
    positions: list[str] = field(default_factory=list)
    contexts: list[Operation] = field(default_factory=list)
    keeps_siblings: bool = False
    ids: dict[str, str] = field(default_factory=dict)
    of_keys: Counter[str] = field(default_factory=Counter)
    clock: tuple[ClockKind, str] | None = None

    def history(self) -> OperationHistory:
        _one_at_a_time(self.operations, self.positions)
        zero_s = _zero_s(self.operations)
        return OperationHistory(
            operations=tuple(_since(zero_s, self.operations)),
            positions=tuple(self.positions),
            contexts=tuple(_since(zero_s, self.contexts)) if self.keeps_siblings else (),
            keeps_siblings=self.keeps_siblings,
        )

    def add(self, entry: JsonEntry) -> None:
        self._note_id(entry)
        client = self._text(entry, "client")
        key = self._text(entry, "key")
        action = _word(entry, "op", _ACTIONS)
        outcome = _word(entry, "result", _OUTCOMES)
        self.of_keys[key] += 1
        if len(self.operations) == OPERATIONS_MAX:
            raise _refused(
                entry, f"at most {OPERATIONS_MAX:,} operations", "more (check the history in parts)"
            )
        if self.of_keys[key] > OF_A_KEY_MAX:
            raise _refused(
                entry,
                f"at most {OF_A_KEY_MAX:,} operations per key",
                f"more on {key!r} (check the history in parts, or use more keys)",
            )
        from_s = self._time(entry, "start")
        until_s = from_s
        if outcome is not RequestOutcome.INFO or entry.fields.get("end") is not None:
            until_s = self._time(entry, "end")
        if until_s < from_s:
            raise _refused(
                entry, '"end" to be at or after "start"', f"{from_s - until_s:.6g} s earlier"
            )
        index = len(self.operations) + 1
        operation = Operation(
            index=index,
            workload="",
            mode=ONE_VALUE.name,
            client=client,
            side="",
            node="",
            action=action,
            bucket="",
            key=key,
            intended_s=from_s,
            invoked_s=from_s,
            returned_s=until_s,
            outcome=outcome,
            written=self._written(entry, action, index),
            shown=self._shown(entry)
            if (action, outcome) == (Action.GET, RequestOutcome.OK)
            else None,
        )
        self.operations.append(self._based(entry, operation))
        self.positions.append(entry.position)

    def _note_id(self, entry: JsonEntry) -> None:
        if entry.fields.get("id") is None:
            return
        name = self._text(entry, "id")
        if name in self.ids:
            raise _refused(
                entry, 'a unique "id"', f"{name!r}, which is already used in {self.ids[name]}"
            )
        self.ids[name] = entry.position

    def _text(self, entry: JsonEntry, name: str) -> str:
        return self.spellings.normalize(name, _given(entry, name))

    def _texts(self, entry: JsonEntry, name: str) -> tuple[str, ...]:
        values = _given(entry, name)
        if not isinstance(values, list) or None in values:
            raise _refused(entry, f'"{name}" to be a list of values', _json(values))
        return tuple(dict.fromkeys(self.spellings.normalize("value", value) for value in values))

    def _written(self, entry: JsonEntry, action: Action, index: int) -> str | None:
        if action is Action.PUT:
            return self._text(entry, "value")
        return f"\0deletion {index}" if action is Action.DELETE else None

    def _time(self, entry: JsonEntry, name: str) -> float:
        value = _given(entry, name)
        found = parse_instant(value)
        if found is None:
            raise _refused(
                entry, f'"{name}" to be a number of seconds or an ISO 8601 date', _json(value)
            )
        if self.clock is None:
            self.clock = (found.clock, entry.position)
        clock, position = self.clock
        if found.clock is not clock:
            raise _refused(entry, f'"{name}" to be {clock}, as in {position}', found.clock)
        return found.at_s

    def _shown(self, entry: JsonEntry) -> tuple[str, ...]:
        if "values" in entry.fields:
            self.keeps_siblings = True
            return self._texts(entry, "values")
        if "value" not in entry.fields:
            raise _refused(entry, '"value" (null for a missing key) or "values"', "neither")
        return () if entry.fields["value"] is None else (self._text(entry, "value"),)

    def _based(self, entry: JsonEntry, operation: Operation) -> Operation:
        """If a write has the field `saw`, base it on an artificial read of those values."""
        if not operation.is_write or entry.fields.get("saw") is None:
            return operation
        context = msgspec.structs.replace(
            operation,
            index=-1 - operation.index,
            client=f"context of {entry.position}",
            action=Action.GET,
            outcome=RequestOutcome.OK,
            returned_s=operation.invoked_s,
            written=None,
            shown=self._texts(entry, "saw"),
        )
        self.contexts.append(context)
        return msgspec.structs.replace(operation, based_on=context.index)


# ---- fields


def _refused(entry: JsonEntry, needed: str, got: str) -> RecordingError:
    return RecordingError(f"{entry.position}: expected {needed}; got {got}")


def _json(value: object) -> str:
    """A value as JSON, shortened for an error message."""
    text = json.dumps(value)
    return text if len(text) <= _LETTERS_MAX else f"{text[:_LETTERS_MAX]}..."


def _given(entry: JsonEntry, name: str) -> object:
    value = entry.fields.get(name)
    if value is None:
        got = "null" if name in entry.fields else f"only {_json([*entry.fields])}"
        raise _refused(entry, f'"{name}"', got)
    return value


def _word(entry: JsonEntry, name: str, words: Mapping[str, _T]) -> _T:
    value = _given(entry, name)
    found = words.get(value.lower()) if isinstance(value, str) else None
    if found is None:
        raise _refused(entry, f'"{name}" to be one of {", ".join(words)}', _json(value))
    return found


# ---- times


def _one_at_a_time(operations: Iterable[Operation], positions: Sequence[str]) -> None:
    """Raise `RecordingError` if two operations of one client overlap: their order is unknown."""
    clients: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        clients[operation.client].append(operation)
    for client, own in clients.items():
        own.sort(key=attrgetter("invoked_s", "returned_s"))
        for before, after in pairwise(own):
            if after.invoked_s < before.returned_s:
                raise RecordingError(
                    f"{positions[after.index - 1]}: expected one operation at a time per client,"
                    f" but {client!r} had not finished {positions[before.index - 1]}:"
                    " give each thread or connection its own client name"
                )


def _zero_s(operations: Iterable[Operation]) -> float:
    """The time to display as zero: that of the first operation if over a day from 0, else 0."""
    first_s = min((operation.invoked_s for operation in operations), default=0.0)
    return first_s if abs(first_s) > _DAY_S else 0.0


def _since(zero_s: float, operations: Iterable[Operation]) -> Iterable[Operation]:
    if not zero_s:
        return operations
    return (
        msgspec.structs.replace(
            operation,
            intended_s=operation.intended_s - zero_s,
            invoked_s=operation.invoked_s - zero_s,
            returned_s=operation.returned_s - zero_s,
        )
        for operation in operations
    )

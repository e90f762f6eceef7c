"""Splits a history by key, and sets aside the reads of values that were written several times."""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.checkers.support.missed_writes import is_answered_read
from chaos.checkers.support.objects import group_by_key


class KeyHistory(NamedTuple):
    """The operations on one key.

    Attributes:
        operations: all except writes that certainly failed and the `ambiguous` reads. They include
            the artificial reads in `OperationHistory.contexts`.
        reads: the successful reads among them that clients actually made.
        ambiguous: reads of a value that was written to the key several times, so that the write
            they observed is unknown.
    """

    operations: list[Operation]
    reads: list[Operation]
    ambiguous: list[Operation]


def split_by_key(history: OperationHistory) -> Iterator[KeyHistory]:
    """Yield the operations of each key of a history."""
    for own in group_by_key((*history.operations, *history.contexts)).values():
        effective = [op for op in own if not (op.is_write and op.outcome is RequestOutcome.FAIL)]
        writes = Counter(op.written for op in effective if op.action is Action.PUT)
        key = KeyHistory([], [], [])
        for operation in effective:
            is_own_read = is_answered_read(operation) and operation.index > 0
            if is_own_read and any(writes[text] > 1 for text in operation.shown or ()):
                key.ambiguous.append(operation)
                continue
            key.operations.append(operation)
            if is_own_read:
                key.reads.append(operation)
        yield key

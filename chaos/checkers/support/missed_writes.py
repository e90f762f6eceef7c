"""Finds the writes that a read should have returned, for the staleness and session checks.

A read *missed* a write if it returns neither that write nor anything that may have replaced it.
Ambiguous cases do not count as missed, so the counts are never too high.

* Siblings: a write is replaced if it may precede a value that is shown (`causality`), or a delete
  that began before the read returned. But a read that shows a value which the write certainly
  replaced has missed it, whatever was deleted. A delete is missed only in this way.
* Last write wins: a concurrent write may have won, so a write is missed only if every value shown
  was acknowledged or read before the write began. A write that loses because of clock skew counts
  as missed too.
"""

import math
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import ClassVar, Protocol

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.checkers.support.causality import Causality
from chaos.checkers.support.objects import Place as Place


class MissedWriteFinder(Protocol):
    """Finds the writes that a read of one key missed; `keeps_one` if it never has siblings."""

    keeps_one: ClassVar[bool]

    def find_missed_writes(self, read: Operation, expected: Iterable[Operation]) -> list[Operation]:
        """Which of the `expected` writes a successful read missed."""
        ...


def choose_missed_write_finder(
    operations: Sequence[Operation], modes: Iterable[ConsistencyMode]
) -> MissedWriteFinder:
    """The `MissedWriteFinder` for one key's operations, by how their mode resolves conflicts.

    If their mode is not among `modes`, the key is assumed to keep siblings.
    """
    conflicts = {mode.name: mode.conflicts for mode in modes}
    keep_one = Conflicts.LWW, Conflicts.REDIS, Conflicts.CONSISTENT
    if any(conflicts.get(op.mode) in keep_one for op in operations):
        return LwwMissedWriteFinder(operations)
    return SiblingsMissedWriteFinder(operations)


def is_answered_read(operation: Operation) -> bool:
    """Whether the operation is a successful read that returned a result."""
    return (
        operation.action is Action.GET
        and operation.outcome is RequestOutcome.OK
        and operation.shown is not None
    )


def acknowledged_writes(operations: Iterable[Operation]) -> list[Operation]:
    """The acknowledged writes, in the order of their acknowledgement."""
    writes = (op for op in operations if op.is_write and op.outcome is RequestOutcome.OK)
    return sorted(writes, key=lambda write: write.returned_s)


class SiblingsMissedWriteFinder:
    """Finds the writes that a read missed, for a key that keeps siblings."""

    keeps_one: ClassVar[bool] = False

    def __init__(self, operations: Sequence[Operation]) -> None:
        self._causality = causality = Causality(operations)
        deletes = sorted(
            (op for op in causality.writes if _is_deletion(op)), key=lambda delete: delete.invoked_s
        )
        self._deletes_s = [delete.invoked_s for delete in deletes]
        self._deleted = list(
            accumulate(
                (causality.possible_ancestors(delete.index) for delete in deletes),
                frozenset.union,
                initial=frozenset[int](),
            )
        )
        self._past: dict[int, frozenset[int]] = {}

    def find_missed_writes(self, read: Operation, expected: Iterable[Operation]) -> list[Operation]:
        covered = self._causality.writes_possibly_in_context(read.index)
        deleted = self._deleted[bisect_right(self._deletes_s, read.returned_s)]
        shown = [self._causality.writers_of(text) for text in read.shown or ()]
        return [
            write
            for write in expected
            if write.index not in covered
            and (
                self._is_above(write, shown) or not (_is_deletion(write) or write.index in deleted)
            )
        ]

    def _is_above(self, write: Operation, shown: Iterable[tuple[int, ...]]) -> bool:
        """Whether the write certainly replaced a shown value, whichever writer stored that."""
        if write.index not in self._past:
            self._past[write.index] = self._causality.certain_ancestors(write.index)
        return any(writers and self._past[write.index].issuperset(writers) for writers in shown)


class LwwMissedWriteFinder:
    """Finds the writes that a read missed, for a key with last write wins."""

    keeps_one: ClassVar[bool] = True

    def __init__(self, operations: Sequence[Operation]) -> None:
        self._known_s = _known_s(operations)
        self._deletes = [op for op in operations if _is_deletion(op)]
        self._texts = {op.written for op in operations if op.action is Action.PUT}

    def find_missed_writes(self, read: Operation, expected: Iterable[Operation]) -> list[Operation]:
        texts = [text for text in read.shown or () if text in self._texts]
        if read.shown and not texts:
            return []  # nobody wrote this value, which `rules/integrity.py` reports
        if texts:
            known_s = max(self._known_s.get(text, math.inf) for text in texts)
            return [w for w in expected if w.written not in texts and known_s < w.invoked_s]
        return [w for w in expected if not _is_deletion(w) and not self._may_be_deleted(w, read)]

    def _may_be_deleted(self, write: Operation, read: Operation) -> bool:
        return any(
            delete.invoked_s <= read.returned_s and not _is_before(delete, write)
            for delete in self._deletes
        )


def _known_s(operations: Iterable[Operation]) -> dict[str, float]:
    """For each value, when it was first acknowledged or read."""
    known_s: dict[str, float] = {}
    for operation in operations:
        if operation.outcome is not RequestOutcome.OK:
            continue
        own = () if operation.action is not Action.PUT else (operation.written,)
        for text in (*own, *(operation.shown or ())):
            if text is not None:
                known_s[text] = min(known_s.get(text, math.inf), operation.returned_s)
    return known_s


def _is_before(write: Operation, other: Operation) -> bool:
    return write.outcome is RequestOutcome.OK and write.returned_s < other.invoked_s


def _is_deletion(operation: Operation) -> bool:
    """Whether the operation is a DELETE that may have taken effect."""
    return operation.action is Action.DELETE and operation.outcome is not RequestOutcome.FAIL

"""Remembers which hints are large, and their summaries, so that their records need not be read.

Hints are temporary, so their summaries (`core/objects/summaries.py`) are kept only in memory. After
a restart, a hint regains its summary when it is first read. The hint quota bounds their number.
"""

from collections.abc import Iterable

from dynamo.core.ids import NodeId
from dynamo.core.objects.summaries import summarize
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.storage.hints.hint_format import HintRow
from dynamo.storage.hints.hint_totals import HintChange

Name = tuple[NodeId, bytes]
"""The target and the encoded key of a hint."""


class LargeHints:
    """The durable hints of at least `LARGE_STATE_BYTES_MIN`.

    Attributes:
        rows: the current row of each. Every change of a hint gives it a different row.
        summaries: the summaries that are known.
    """

    def __init__(self) -> None:
        self.rows: dict[Name, HintRow] = {}
        self.summaries: dict[Name, bytes] = {}

    def is_current(self, row: HintRow) -> bool:
        """Whether `row` belongs to a large hint that is still stored, and has not changed."""
        return self.rows.get((row.target, row.key)) == row

    def record_changes(self, changes: Iterable[HintChange]) -> None:
        """Apply changes that have become durable."""
        for before, after in changes:
            if before is not None and self.rows:
                self._forget_row(before)
            if after is not None and after.size_bytes >= LARGE_STATE_BYTES_MIN:
                self.forget((after.target, after.key))
                self.rows[after.target, after.key] = after

    def remember_summary(self, row: HintRow, state: bytes) -> None:
        """Summarize a verified state, unless its hint has changed since."""
        name = (row.target, row.key)
        if self.is_current(row) and name not in self.summaries and (summary := summarize(state)):
            self.summaries[name] = summary

    def forget(self, name: Name) -> None:
        """Stop tracking a hint, so that its record is read whenever it is needed."""
        self.rows.pop(name, None)
        self.summaries.pop(name, None)

    def _forget_row(self, row: HintRow) -> None:
        if row.key:
            self.forget((row.target, row.key))
            return
        # Of an unreadable hint, only the sequence number is known.
        for name, tracked in list(self.rows.items()):
            if tracked.sequence == row.sequence:
                self.forget(name)

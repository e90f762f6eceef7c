"""Finds stale reads, and writes that the last read of their key proves lost."""

from typing import Final

from chaos.checkers.history.keys import KeyHistory, split_by_key
from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.history.wording import describe_read, describe_write, quote
from chaos.checkers.outcomes import Breach
from chaos.checkers.rules.staleness import ReadStaleness, check_reads_for_staleness
from chaos.checkers.support.missed_writes import acknowledged_writes

SETTLED_S: Final = 1.0
"""A write counts as lost if a read misses it this long after the last write to its key."""


class StaleAndLostResults:
    """The stale reads and lost writes of a history.

    Attributes:
        ambiguous: how many reads showed a value that was written several times. The other
            attributes leave these reads out.
        after_writes: how many reads began after a write to their key had been acknowledged.
        stale: those of them that missed such a write.
        versions_max: the most acknowledged writes that one stale read missed.
        behind_s_max: the longest time from an acknowledgement to a read that missed that write.
        looked_for: the number of acknowledged writes that were followed by a read of their key.
        lost: the writes that their key's last read missed, at least `SETTLED_S` after all writes to
            that key.
        unsettled: the writes that the last read missed sooner, when they may still have been in
            flight.
    """

    def __init__(self, history: OperationHistory) -> None:
        self._history = history
        self.ambiguous = 0
        self.after_writes = 0
        self.stale: list[Breach] = []
        self.versions_max = 0
        self.behind_s_max = 0.0
        self.looked_for = 0
        self.lost: list[Breach] = []
        self.unsettled: list[Breach] = []
        for key in split_by_key(history):
            self._add(key)

    def _add(self, key: KeyHistory) -> None:
        self.ambiguous += len(key.ambiguous)
        checks = {
            check.operation: check
            for check in check_reads_for_staleness(key.operations, self._history.modes)
        }
        for read in key.reads:
            self._add_staleness(checks[read.index])
        last = max((*key.reads, *key.ambiguous), key=lambda read: read.invoked_s, default=None)
        if last is not None and last.index in checks:
            self._add_losses(key, checks[last.index])

    def _add_staleness(self, check: ReadStaleness) -> None:
        if check.newest_write is not None:
            self.after_writes += 1
        if not check.missed:
            return
        oldest = check.missed[0]
        text = (
            f"{describe_read(self._history, check.operation)} {check.behind_s:.3f} s after"
            f" {describe_write(self._history, oldest)} was acknowledged"
        )
        self.stale.append(Breach(text, (oldest, check.operation)))
        self.versions_max = max(self.versions_max, len(check.missed))
        self.behind_s_max = max(self.behind_s_max, check.behind_s)

    def _add_losses(self, key: KeyHistory, last: ReadStaleness) -> None:
        writes = [operation for operation in key.operations if operation.is_write]
        self.looked_for += sum(
            write.returned_s < last.at_s for write in acknowledged_writes(writes)
        )
        ended_s = max((write.returned_s for write in writes), default=last.at_s)
        found = self.lost if last.at_s - ended_s >= SETTLED_S else self.unsettled
        for write in map(self._history.operation, last.missed):
            text = (
                f"{describe_write(self._history, write.index)}:"
                f" {describe_read(self._history, last.operation)}"
                f" {last.at_s - write.returned_s:.3f} s later, in the last read of"
                f" {quote(write.key)}"
            )
            found.append(Breach(text, (write.index, last.operation)))

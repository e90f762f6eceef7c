"""What must hold of a history in a bucket that shows one value of a key, the newest.

Such a bucket replaces more than its clients ask for: what a write's context covers, and what the
write's coordinator holds besides. Of what is concurrent then, the clocks decide. So clients cannot
say which of several concurrent writes stays; but they can say which does not. Let f be what is
shown in the end:

    stranger, failed, resurrected    as in `checks`, of all that is kept, shown or not: whatever the
                                     clocks say, what was replaced by its context stays away
    lost      f may stand where w was acknowledged, for each acknowledged w. It may if it is w or
              comes after it; if it ended after w began, as its coordinator may have held w; or if
              its time is not below that of w, or of something that may have replaced w. Where
              nothing is shown, one of the deletes has to stand there. Where siblings are shown in
              the end, so may a delete whose client had seen w: it hides no concurrent value.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from tests.simulation.support.checks import KeyHistory, Outcome, Read, Violation, Write, by_key


def check_newest(
    writes: Sequence[Write],
    reads: Iterable[Read],
    kept: Mapping[str, Collection[str]],
    shown: Mapping[str, Collection[str]],
    *,
    copies_may_go: bool = False,
    changing: Collection[str] = (),
    with_siblings: Collection[str] = (),
) -> list[Violation]:
    """All rules, for all keys.

    Args:
        writes: in the order in which they were invoked.
        reads: everything that was there when clients read, whatever of it they were shown.
        kept: the values that replicas hold of each key in the end.
        shown: what a client is shown of them.
        copies_may_go: see `checks.check`.
        changing: keys of buckets that kept siblings for a while: a delete need not have replaced
            there what its client did not see.
        with_siblings: keys of buckets that show siblings in the end.
    """
    found = []
    for key, (of_key, read, values) in by_key(writes, reads, kept).items():
        history = _Newest(key, of_key, read, values, reads_stay=not copies_may_go)
        found += history.broken(
            set(shown.get(key, ())), deletes_all=key not in changing, shows_all=key in with_siblings
        )
    return found


class _Newest(KeyHistory):
    """A key of a bucket that shows the newest."""

    def __init__(
        self, key: str, writes: list[Write], read: set[str], final: set[str], *, reads_stay: bool
    ) -> None:
        super().__init__(key, writes, read, final, reads_stay=reads_stay)
        self._tried = [write for write in writes if write.outcome is not Outcome.FAILED]

    def broken(self, shown: set[str], *, deletes_all: bool, shows_all: bool) -> list[Violation]:
        found = self.strangers() + self.failed() + self.resurrected()
        return found or self._lost(shown, deletes_all=deletes_all, shows_all=shows_all)

    def _lost(self, shown: set[str], *, deletes_all: bool, shows_all: bool) -> list[Violation]:
        standing = [
            write for write in self._tried if (write.value in shown if shown else write.deletes)
        ]
        lost = {
            write.value
            for write in self._tried
            if write.outcome is Outcome.ACKNOWLEDGED
            and ((shown and deletes_all) or not write.deletes)
            and not any(self._may_stand_for(other, write) for other in standing)
        }
        if shows_all:
            lost.difference_update(*(self.before[one.value] for one in self._tried if one.deletes))
        return self.violated("lost", lost, f"was acknowledged; in the end {sorted(shown)} is shown")

    def _may_stand_for(self, last: Write, write: Write) -> bool:
        """Whether `last` may be what there is in the end, though `write` was acknowledged."""
        if last is write or write.value in self.before[last.value] or last.ended_s > write.began_s:
            return True
        return self._latest_ms(last) >= min(
            other.stamp_ms
            for other in self._tried
            if other is write
            or (other.ended_s > write.began_s and other.value not in self.before[write.value])
        )

    def _latest_ms(self, write: Write) -> int:
        """The highest time that a write may have: it is raised above what it replaces."""
        earlier = [other.stamp_ms for other in self._tried if other.began_s <= write.ended_s]
        return max(earlier) + len(earlier) - 1

"""The requests for one key, and the safety rules that their responses must satisfy.

Every write has a unique number, and a read returns the numbers of the writes that it reflects. That
lets the same rules cover siblings, last-write-wins values, sets and counters.
"""

import math
from dataclasses import dataclass, field

from tests.simulation.support.checks import Outcome


@dataclass(eq=False, slots=True, kw_only=True)
class Request:
    """One request for one key.

    Attributes:
        verb: get, put or delete. A data type update is a put.
        basis: the read whose context this write sends.
        values: the numbers of the writes that this read returned.
        shows_tombstone: this read returned a tombstone as a sibling of those values.
    """

    number: int
    verb: str
    node: str
    began_s: float
    basis: "Request | None" = None
    ended_s: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    status: int = 0
    error: str = ""
    values: tuple[int, ...] = ()
    shows_tombstone: bool = False
    context: str | None = None

    @property
    def succeeded(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def replaces(self):
        return self.basis.values if self.basis else ()

    @property
    def is_blind_delete(self):
        return self.verb == "delete" and not self.basis

    @property
    def applied_by_s(self):
        """A write with an unknown outcome can take effect at any later time."""
        return self.ended_s if self.succeeded else math.inf

    def __str__(self):
        detail = f"returned {self.values}" if self.verb == "get" else f"replacing {self.replaces}"
        return (
            f"#{self.number} {self.verb} through {self.node} at {self.began_s:.3f} s, {detail},"
            f" {(self.ended_s - self.began_s) * 1000:.0f} ms: {self.error or self.status or 'ok'}"
        )


@dataclass(slots=True)
class History:
    """The requests for one key, in the order in which they began."""

    name: str
    primaries: frozenset[str]
    requests: list[Request] = field(default_factory=list)
    first_primary: str = ""

    @property
    def reads(self):
        return [one for one in self.requests if one.verb == "get" and one.succeeded]

    def _writes_visible_to(self, read):
        return [
            one
            for one in self.requests
            if one.verb != "get" and one.began_s <= read.ended_s
            if one.outcome is not Outcome.FAILED and one.status != 412
        ]

    def check_values(self, read):
        """Yield the rules that a read violates even if it is allowed to be stale."""
        if len({*read.values}) < len(read.values):
            yield "duplicated"
        if {*read.values} - {one.number for one in self._writes_visible_to(read)}:
            yield "failed write is visible"

    def check_freshness(self, read, *, merges, skew_s, deletes_see_all, deletes_spare_unseen=False):
        """Yield the rules that a read violates if it must reflect every acknowledged write.

        Args:
            read: a successful read.
            merges: concurrent writes are all kept. Otherwise the last one by wall clock wins.
            skew_s: the maximum difference between wall clocks.
            deletes_see_all: the read that precedes a blind delete cannot be stale either.
            deletes_spare_unseen: a delete can remove the winner and spare an older value that it
                has not seen, as in a merging Redis database.
        """
        writes = self._writes_visible_to(read)
        completed = [one for one in writes if one.applied_by_s < read.began_s]
        returned = [one for one in writes if one.number in read.values]
        deletes = [one for one in writes if one.verb == "delete"]
        for write in completed:
            removed = {*write.replaces}
            if write.is_blind_delete and deletes_see_all:
                removed = {one.number for one in completed if one.ended_s < write.began_s}
            if removed & {*read.values}:
                yield "resurrected"
            if write.verb == "delete" or write in returned:
                continue
            if merges:
                is_superseded = any(write.number in one.replaces for one in writes) or any(
                    one.is_blind_delete and one.applied_by_s >= write.began_s for one in deletes
                )
            else:
                has_delete_won = deletes_spare_unseen or read.shows_tombstone or not returned
                winners = returned + deletes if has_delete_won else returned
                is_superseded = any(one.applied_by_s + skew_s >= write.began_s for one in winners)
            if not is_superseded:
                yield "lost"

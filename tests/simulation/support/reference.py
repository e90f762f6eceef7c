"""Checks the reads of one key against the replies to all clients and the true time.

Each change adds or removes *items* that are unique to it: a member, a field, a string, or an
increment by a power of 4. A read therefore identifies exactly which changes it reflects. A change
takes effect at some instant between its request and its reply. If its outcome is unknown, it may
take effect at any later instant, or never. However, a removal affects only the items that it read,
and it reads once: before its deadline, and before the first reply that shows its effect. Only
certain violations are reported:

    definite      no read returns an item that was rejected or has not been submitted yet
    lost          reads return an acknowledged item, unless it may have been removed or expired
    resurrected   no read returns an item after a removal that began once the item was acknowledged
    immortal      no read returns an item after an expiry that nothing could have changed
    torn          the items of one change appear together
    holders       the granted leases fit into the elapsed time without overlapping
    taken         at most one client takes an item
"""

import itertools
import math
from dataclasses import dataclass

from tests.simulation.support.checks import Outcome

EVERYTHING = frozenset({"*"})


@dataclass(slots=True, eq=False)
class Change:
    """One command that may write.

    Attributes:
        ended_s: infinite unless it was acknowledged.
        removes: items, or `EVERYTHING`.
        stamped_by_s: no node has applied it later, though it may show only later.
        ttl_s: the TTL that it names, infinite for "never"; None if it names none.
        is_claim: it adds only where nothing is.
    """

    text: str
    adds: frozenset = frozenset()
    removes: frozenset = frozenset()
    ttl_s: float | None = None
    is_claim: bool = False
    began_s: float = 0.0
    ended_s: float = math.inf
    stamped_by_s: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    def overlaps(self, other):
        return other is not self and self.began_s <= other.ended_s and other.began_s <= self.ended_s

    def takes(self, other):
        """Whether it removes the items of another change, if it comes after that."""
        return other is not self and (self.removes is EVERYTHING or bool(self.removes & other.adds))

    def __str__(self):
        return f"{self.text} ({self.began_s:.3f} to {self.ended_s:.3f} s, {self.outcome.value})"


@dataclass(slots=True, eq=False)
class Extension(Change):
    """An increment that names a TTL. Its item is higher than those before it.

    Attributes:
        shown: the items of its reply.
        process: of the primary that was asked.
        has_own_copy: whether that had free space. Otherwise only other nodes may have stored it.
        is_healthy: whether nothing had failed for a while.
        is_strict: whether it and the earlier ones had strict majority quorums.
    """

    shown: frozenset = frozenset()
    process: object = None
    has_own_copy: bool = True
    is_healthy: bool = False
    is_strict: bool = False

    def extends(self, earlier):
        """Whether it must have seen an earlier one, or has found the same incarnation."""
        is_in_own_copy = self.process is earlier.process and earlier.has_own_copy
        if is_in_own_copy or self.is_healthy or self.is_strict or earlier.adds <= self.shown:
            return True
        return self._oldest == earlier._oldest

    @property
    def _oldest(self):
        return min(self.shown | self.adds, key=lambda item: (len(item), item))


@dataclass(slots=True)
class Read:
    """One answer that shows a key.

    Attributes:
        shown: None if it only tells that the key exists.
        by: the change that answered so, and whose own effect it does not show.
        after: the change that came before it in a pipeline.
    """

    text: str
    began_s: float
    ended_s: float
    shown: frozenset | None
    by: Change | None = None
    after: Change | None = None

    def __str__(self):
        shown = "that it exists" if self.shown is None else sorted(self.shown)
        return f"{self.text} ({self.began_s:.3f} to {self.ended_s:.3f} s) shows {shown}"


class Reference:
    """The history of a key with strict quorums. `error_s` bounds that of the cluster's time."""

    def __init__(self, error_s):
        self.changes = []
        self.reads = []
        self.taken = []
        self._error_s = error_s
        self._shown_s = {}

    def broken(self):
        """Each rule that is broken, with the evidence."""
        for read in sorted(self.reads, key=lambda read: read.ended_s):
            yield from self._judge(read)
        yield from self._leases()
        if len(set(self.taken)) < len(self.taken):
            yield "taken", f"{self.taken}"

    def _judge(self, read):
        possible = [
            change
            for change in self.changes
            if change.outcome is not Outcome.FAILED
            and change.began_s <= read.ended_s
            and change is not read.by
        ]
        additions = [change for change in possible if change.adds]
        gone = {change: self._why_gone(change, read, possible) for change in additions}
        if read.shown is None:
            if all(gone.values()):
                yield "resurrected", f"{read}"
            return
        if unknown := read.shown.difference(*(change.adds for change in additions)):
            yield "definite", f"{read}, with {sorted(unknown)}"
        for change in additions:
            if not read.shown & change.adds:
                if self._is_lost(change, read, possible):
                    yield "lost", f"{read}, without {change}"
            elif not change.adds <= read.shown:
                yield "torn", f"{read}, with a part of {change}"
            elif gone[change]:
                rule, cause = gone[change]
                yield rule, f"{read}, with {change} after {cause}"

    def _earliest_s(self, naming):
        return naming.began_s + naming.ttl_s - self._error_s

    def _latest_s(self, naming):
        return naming.stamped_by_s + naming.ttl_s + self._error_s

    def _namings(self, change, possible):
        """The changes whose TTL may count for an item. A claim that lost has no say."""
        has_won = change.is_claim and change.is_acknowledged
        return [
            other
            for other in possible
            if other.ttl_s is not None and (other is change or not (has_won and other.is_claim))
        ]

    def _is_lost(self, change, read, possible):
        """Whether an item must be shown. If only one removal can have taken it, that has run."""
        if not self._must_show(change, read, possible):
            return False
        removals = [other for other in possible if self._may_take(other, change)]
        if len(removals) == 1:
            self._shown_s.setdefault(removals[0], read.ended_s)
        return not removals

    def _may_take(self, removal, change):
        if not removal.takes(change):
            return False
        if removal.is_acknowledged or removal.adds:  # a SET replaces also what it has not read
            return removal.ended_s >= change.began_s
        read_by_s = min(removal.stamped_by_s, self._shown_s.get(removal, math.inf))
        return change.began_s <= read_by_s

    def _must_show(self, change, read, possible):
        """Whether an item must be shown unless it was removed."""
        if not change.is_acknowledged or (
            change.ended_s > read.began_s and change is not read.after
        ):
            return False
        return not any(
            self._earliest_s(naming) <= read.ended_s
            and self._latest_s(naming) >= change.began_s
            and not self._is_replaced(naming, possible)
            for naming in self._namings(change, possible)
        )

    def _is_replaced(self, naming, possible):
        """Whether an expiry was surely replaced in time.

        What is added beside a delete keeps the expiry that it has seen.
        """
        for later in possible:
            is_in_time = naming.ended_s < later.began_s and later.ended_s < self._earliest_s(naming)
            if is_in_time and (later.ttl_s is not None or later.removes is EVERYTHING):
                is_for_good = later.ttl_s == math.inf and not any(
                    other.removes and other.ttl_s is None and other.ended_s > later.began_s
                    for other in possible
                )
                if is_for_good or not any(
                    other.adds and other.overlaps(later) for other in possible
                ):
                    return True
        return False

    def _why_gone(self, change, read, possible):
        """The rule and the change by which an item must not be shown; None if it may."""
        if not change.is_acknowledged:
            return None
        for other in possible:
            is_between = change.ended_s < other.began_s and other.ended_s < read.began_s
            if is_between and other.takes(change):
                return "resurrected", other
        namings = self._namings(change, possible)
        for naming in namings:
            until_s = self._latest_s(naming)
            if change.ended_s >= self._earliest_s(naming) or until_s >= read.began_s:
                continue
            rivals = [other for other in namings if other.began_s <= until_s]
            rivals += [
                other for other in possible if other.removes and other.began_s <= change.ended_s
            ]
            earliest_s = self._earliest_s(naming)
            rivals += [
                other
                for other in possible
                if other.adds and other.stamped_by_s >= earliest_s and other.overlaps(naming)
            ]
            if naming.is_acknowledged and all(
                other is naming or other.ended_s < naming.began_s for other in rivals
            ):
                return "immortal", naming
        return None

    def _leases(self):
        won = [claim for claim in self.changes if claim.is_claim and claim.is_acknowledged]
        won.sort(key=lambda claim: claim.ended_s)
        removals = [
            change
            for change in self.changes
            if change.removes and change.outcome is not Outcome.FAILED
        ]
        for first, last in itertools.combinations(range(len(won)), 2):
            claims = won[first : last + 1]
            began_s = min(claim.began_s for claim in claims)
            ended_s = claims[-1].ended_s
            if any(
                removal.began_s <= ended_s and removal.ended_s >= began_s for removal in removals
            ):
                continue
            ttls_s = sorted(math.inf if claim.ttl_s is None else claim.ttl_s for claim in claims)
            if sum(ttl_s - self._error_s for ttl_s in ttls_s[:-1]) > ended_s - began_s:
                yield "holders", ", ".join(map(str, claims))
                return


def kept_alive(changes, error_s):
    """Of updates that follow each other and all name a TTL, the items that must not expire.

    Any quorum will do if it has a primary. An update extends only what it has seen. So an item
    stays if its update takes the expiry away, or if one that stays has extended it in time.
    """
    kept = []
    for change in reversed([change for change in changes if change.is_acknowledged]):
        due_s = change.began_s + change.ttl_s - error_s
        if due_s == math.inf or any(
            later.ended_s < due_s and later.extends(change) for later in kept
        ):
            kept.append(change)
    return {item for change in kept for item in change.adds}

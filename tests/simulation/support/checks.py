"""History invariants: no acknowledged write is lost, and the siblings are exactly as expected.

The checks use only what clients observed, never the servers' clocks. Write B follows write A if B
was submitted with the context of a response that contained A, or a write that follows A. Let F be
the final values of a key, once all faults are healed and the cluster is idle. Let Max(S) be the
writes in S that precede no other write in S. Then:

    lost          each acknowledged write is in F, or precedes a write in F
    siblings      F = Max(acknowledged + (unknown and in F))
    resurrected   nothing in F precedes an acknowledged write, or a value that any client read
    failed        a write that was reported as a definite failure is never read
    stranger      every value read was written to that key

A write with an unknown outcome (a timeout, a lost coordinator) may or may not take effect. Values
are unique, so each value identifies the write that produced it.

A delete is a write without a value. Tombstones are anonymous and disappear when collected, so F
contains only values, and whether a delete is "in F" must be inferred. An acknowledged delete took
effect. A delete with an unknown outcome is assumed to have taken effect unless F contains a value
that precedes it. This is no more lenient than the equation allows: deletes only remove values, so
the more deletes took effect, the fewer values F must contain, and each of them may have done so.

If a machine lost its disk (`copies_may_go`), a value that a client read may have existed only on
that disk. In that case, only writes acknowledged by several machines are certain to supersede
anything, and the caller passes the other writes as unknown.

These rules apply to buckets that keep siblings. See `newest` for the other buckets.
"""

import enum
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass


class Outcome(enum.Enum):
    """How a write ended for its client."""

    ACKNOWLEDGED = "ok"
    FAILED = "fail"
    UNKNOWN = "info"


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """A write as observed by its client.

    Attributes:
        key: the key that was written.
        value: unique within the history.
        saw: the values returned with the context that the write used; empty for a blind write.
        outcome: how the write ended.
        deletes: whether this is a delete. If so, `value` only identifies it and is never read.
        began_s: when the write was invoked.
        ended_s: the latest time at which it could take effect; infinite if unknown.
        stamp_ms: the wall-clock timestamp assigned to the write.
    """

    key: str
    value: str
    saw: frozenset[str] = frozenset()
    outcome: Outcome = Outcome.ACKNOWLEDGED
    deletes: bool = False
    began_s: float = 0.0
    ended_s: float = math.inf
    stamp_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Read:
    """Values that a client was shown, by a read or in the reply to a write."""

    key: str
    values: frozenset[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Violation:
    """A rule that was broken, and how."""

    rule: str
    key: str
    text: str

    def __str__(self) -> str:
        return f"{self.rule}: key {self.key}: {self.text}"


def check(
    writes: Sequence[Write],
    reads: Iterable[Read],
    final: Mapping[str, Collection[str]],
    *,
    copies_may_go: bool = False,
) -> list[Violation]:
    """All rules, for all keys.

    Args:
        writes: in the order in which they were invoked.
        reads: everything that clients were shown.
        final: the values of each key in the end; a key without any may be missing.
        copies_may_go: a machine lost what it held, so what was read need not have stayed.
    """
    keys = by_key(writes, reads, final)
    return [
        violation
        for key, (of_key, read, values) in keys.items()
        for violation in _Siblings(key, of_key, read, values, reads_stay=not copies_may_go).broken()
    ]


def by_key(
    writes: Iterable[Write], reads: Iterable[Read], final: Mapping[str, Collection[str]]
) -> dict[str, tuple[list[Write], set[str], set[str]]]:
    """For each key its writes, the values that were read, and those that are there in the end."""
    of_key: dict[str, list[Write]] = {}
    for write in writes:
        of_key.setdefault(write.key, []).append(write)
    read: dict[str, set[str]] = {}
    for shown in reads:
        read.setdefault(shown.key, set()).update(shown.values)
    return {
        key: (of_key.get(key, []), read.get(key, set()), set(final.get(key, ())))
        for key in sorted({*of_key, *read, *final})
    }


class KeyHistory:
    """The history of one key, and the rules that every bucket keeps."""

    def __init__(
        self, key: str, writes: list[Write], read: set[str], final: set[str], *, reads_stay: bool
    ) -> None:
        self.key = key
        self.read = read
        self.final = final
        self.stayed = read if reads_stay else set[str]()
        self.outcomes = {write.value: write.outcome for write in writes if not write.deletes}
        self.deletes = {write.value: write.outcome for write in writes if write.deletes}
        assert len({write.value for write in writes}) == len(writes), f"{key}: names not unique"
        self.before = _before(writes)

    def strangers(self) -> list[Violation]:
        """Values that were never written."""
        return self.violated(
            "stranger", (self.read | self.final) - set(self.outcomes), "was never written here"
        )

    def failed(self) -> list[Violation]:
        """Writes that failed for certain, and are seen."""
        return self.violated(
            "failed", (self.read | self.final) & self.with_(Outcome.FAILED), "failed, yet is seen"
        )

    def resurrected(self) -> list[Violation]:
        """Values in the end that were superseded."""
        deletes = {name for name, ended in self.deletes.items() if ended is Outcome.ACKNOWLEDGED}
        superseded = self.before_any(self.with_(Outcome.ACKNOWLEDGED) | self.stayed | deletes)
        return self.violated("resurrected", self.final & superseded, "was superseded, yet is back")

    def before_any(self, names: set[str]) -> set[str]:
        """What comes before any of these."""
        return set[str]().union(*(self.before.get(name, ()) for name in names))

    def with_(self, outcome: Outcome) -> set[str]:
        """The values whose writes ended so."""
        return {value for value, ended in self.outcomes.items() if ended is outcome}

    def violated(self, rule: str, values: set[str], text: str) -> list[Violation]:
        """A violation for each of these values."""
        return [
            Violation(rule=rule, key=self.key, text=f"{value} {text}") for value in sorted(values)
        ]


class _Siblings(KeyHistory):
    """A key of a bucket that keeps siblings."""

    def broken(self) -> list[Violation]:
        found = self.strangers() + self.failed() + self._lost() + self.resurrected()
        # The equation says all of these at once; it is worth telling where none of them does.
        return found or self._siblings()

    def _lost(self) -> list[Violation]:
        kept = self.final | self.before_any(self.final | self._deletes_that_happened())
        lost = self.with_(Outcome.ACKNOWLEDGED) - kept
        text = f"was acknowledged; in the end there is {sorted(self.final)}"
        return self.violated("lost", lost, text)

    def _siblings(self) -> list[Violation]:
        happened = self.with_(Outcome.ACKNOWLEDGED)
        happened |= self.with_(Outcome.UNKNOWN) & self.final
        wanted = happened - self.before_any(happened | self._deletes_that_happened())
        if wanted == self.final:
            return []
        text = f"siblings should be {sorted(wanted)}, in the end there is {sorted(self.final)}"
        return [Violation(rule="siblings", key=self.key, text=text)]

    def _deletes_that_happened(self) -> set[str]:
        """For certain, or so that nothing in the end speaks against it."""
        return {
            name
            for name, ended in self.deletes.items()
            if ended is Outcome.ACKNOWLEDGED
            or (ended is Outcome.UNKNOWN and not self.before[name] & self.final)
        }


def _before(writes: Iterable[Write]) -> dict[str, frozenset[str]]:
    """For each value, those that come before it, however far back."""
    before: dict[str, frozenset[str]] = {}
    for write in writes:
        before[write.value] = write.saw.union(*(before.get(seen, ()) for seen in write.saw))
    return before

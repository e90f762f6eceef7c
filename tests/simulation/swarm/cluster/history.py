"""The requests and responses of a simulation's clients, and what they imply for later reads."""

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from tests.simulation.support.checks import Outcome, Read, Violation, Write


class Due(NamedTuple):
    """What a read has to tell that begins now.

    Attributes:
        there: each of these values, or something after it.
        gone: none of these values.
    """

    there: frozenset[str]
    gone: frozenset[str]


NOTHING_DUE = Due(frozenset(), frozenset())


@dataclass(slots=True)
class _Strict:
    """What writes with a strict quorum stored, and what they replaced."""

    there: set[str] = field(default_factory=set)
    gone: set[str] = field(default_factory=set)


class History:
    """The requests and responses of all clients.

    Attributes:
        reads: the results of their reads.
        violations: the violations that clients detected immediately.
        siblings: the largest number of values in one response.
        refusals: the number of failed writes, by error name.
        bulk_keys: the number of keys used in bulk requests.
        copies_may_go: whether a machine may lose its data, which voids some of the guarantees.
    """

    def __init__(
        self,
        clock_s: Callable[[], float],
        *,
        copies_may_go: bool = False,
        losses_are_noticed: bool = False,
    ) -> None:
        self.reads: list[Read] = []
        self.violations: list[Violation] = []
        self.siblings = 0
        self.bulk_keys = 0
        self.refusals: Counter[str] = Counter()
        self.copies_may_go = copies_may_go
        # A dead or empty machine gives no wrong answers, so reads see what another one had too.
        self._w_min = 1 if not copies_may_go else 2 if losses_are_noticed else math.inf
        self._clock_s = clock_s
        self._writes: list[Write] = []
        self._quorums: list[WriteQuorum | None] = []
        self._before: dict[str, frozenset[str]] = {}
        self._of_key: dict[str, list[int]] = {}
        self._win_by_clock: set[str] = set()
        # What strict writes leave due, by key, and by their W and N.
        self._strict: dict[str, dict[tuple[int, int], _Strict]] = {}

    # -- what happens ------------------------------------------------------------------------------

    def invoke(
        self, key: str, value: str, saw: frozenset[str], *, stamp_ms: int, deletes: bool = False
    ) -> int:
        """A write is under way; returns its number."""
        number = len(self._writes)
        self._writes.append(
            Write(
                key=key,
                value=value,
                saw=saw,
                outcome=Outcome.UNKNOWN,
                deletes=deletes,
                began_s=self._clock_s(),
                stamp_ms=stamp_ms,
            )
        )
        self._quorums.append(None)
        self._before[value] = self.up_to(saw)
        self._of_key.setdefault(key, []).append(number)
        return number

    def ended(self, number: int, outcome: Outcome, quorum: WriteQuorum) -> None:
        """A write ended for its client, who was promised this quorum."""
        # A write whose outcome is unknown may still be on its way to whoever coordinates it.
        ended_s = math.inf if outcome is Outcome.UNKNOWN else self._clock_s()
        write = replace(self._writes[number], outcome=outcome, ended_s=ended_s)
        self._writes[number] = write
        self._quorums[number] = quorum
        if outcome is Outcome.ACKNOWLEDGED and not quorum.sloppy:
            of_key = self._strict.setdefault(write.key, {})
            strict = of_key.setdefault((quorum.required_acks, quorum.n), _Strict())
            strict.gone |= self._before[write.value]
            if not write.deletes:
                strict.there.add(write.value)

    def ended_with_precaution(self, number: int, *, wins_by_clock: bool) -> None:
        """A delete found no value, but stored a tombstone because nodes were unreachable."""
        write = self._writes[number] = replace(self._writes[number], ended_s=self._clock_s())
        if wins_by_clock:
            self._win_by_clock.add(write.value)

    def show(self, key: str, values: frozenset[str]) -> None:
        """A client was shown this."""
        self.reads.append(Read(key=key, values=values))
        self.siblings = max(self.siblings, len(values))

    # -- what follows ------------------------------------------------------------------------------

    def up_to(self, values: frozenset[str]) -> frozenset[str]:
        """These values and all that come before them."""
        return values.union(*(self._before.get(value, ()) for value in values))

    def deleted(self, key: str) -> frozenset[str]:
        """What may be gone from a key because somebody deleted it, or tried to."""
        return frozenset[str]().union(
            *(self._before[write.value] for write in self._tried(key) if write.deletes)
        )

    def replaceable(self, key: str, value: str) -> bool:
        """Whether another write was under way after this one began, and may have replaced it.

        In a bucket that keeps siblings none does that whose client did not see the value.
        The tombstone of an earlier delete that found nothing hides it only with a later timestamp.
        """
        [own] = [write for write in self._tried(key) if write.value == value]
        return any(
            (
                write.ended_s > own.began_s
                or (write.value in self._win_by_clock and write.stamp_ms >= own.stamp_ms)
            )
            and write.value != value
            and write.value not in self._before[value]
            for write in self._tried(key)
        )

    def due(self, key: str, quorum: ReadQuorum) -> Due:
        """What a read of a key has to tell that begins now.

        Strict quorums of which any two share a node: what one acknowledged, the next one sees.
        That is W/N + R/N > 1, each with its own N if `n_val` has changed in between.
        """
        if quorum.sloppy:
            return NOTHING_DUE
        seen = [
            strict
            for (w, n), strict in self._strict.get(key, {}).items()
            if w * quorum.n + quorum.required_acks * n > n * quorum.n and w >= self._w_min
        ]
        return Due(
            there=frozenset[str]().union(*(strict.there for strict in seen)),
            gone=frozenset[str]().union(*(strict.gone for strict in seen)),
        )

    def _tried(self, key: str) -> list[Write]:
        """The writes of a key that may have happened."""
        writes = (self._writes[number] for number in self._of_key.get(key, ()))
        return [write for write in writes if write.outcome is not Outcome.FAILED]

    # -- what is judged ----------------------------------------------------------------------------

    def write(self, number: int) -> Write:
        """What was invoked under that number."""
        return self._writes[number]

    @property
    def writes(self) -> list[Write]:
        """In the order in which they were invoked.

        What one machine alone acknowledged is in doubt where a machine may lose what it holds.
        """
        return [
            replace(write, outcome=Outcome.UNKNOWN) if self._is_in_doubt(write, quorum) else write
            for write, quorum in zip(self._writes, self._quorums, strict=True)
        ]

    def _is_in_doubt(self, write: Write, quorum: WriteQuorum | None) -> bool:
        if not self.copies_may_go or write.outcome is not Outcome.ACKNOWLEDGED:
            return False
        return quorum is not None and quorum.required_acks < 2

    def count(self, outcome: Outcome) -> int:
        """How many writes ended so."""
        return sum(write.outcome is outcome for write in self._writes)

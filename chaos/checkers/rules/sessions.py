"""Session guarantees: read your writes, and monotonic reads (Terry et al., 1994).

The lab's clients send requests to any node. Violations are counted, but fail a run only in a mode
that uses session tokens.

* Read your writes: a read reflects its own client's acknowledged writes.
* Monotonic reads: a read reflects everything that its client has read before.

A write that replaced the expected one counts too. With last write wins, it is also a
violation to read a value again after a newer one.
"""

import enum
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome, Trial
from chaos.checkers.support import missed_writes
from chaos.checkers.support.missed_writes import MissedWriteFinder
from chaos.checkers.support.objects import group_by_key
from chaos.checkers.support.percentage import Percentage
from chaos.checkers.support.spans import requests_before_disk_loss

RULE: Final = Rule(
    "a read with a session token reflects its client's earlier reads and writes",
    "read",
    is_safety=True,
)


class Guarantee(enum.StrEnum):
    """The session guarantees that are checked."""

    READ_YOUR_WRITES = "read your writes"
    MONOTONIC_READS = "monotonic reads"


class Violation(NamedTuple):
    """A read that missed writes which its client had made or seen. Both are given as indexes."""

    guarantee: Guarantee
    mode: str
    read: int
    missed: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionViolations:
    """The number of reads by mode, and the violations in the order of the reads."""

    reads: dict[str, int]
    violations: tuple[Violation, ...]

    def percent(self, mode: str, guarantee: Guarantee) -> float:
        """The percentage of a mode's reads that violated a guarantee; 0 if there were no reads."""
        found = sum(v.mode == mode and v.guarantee is guarantee for v in self.violations)
        return Percentage(found, self.reads.get(mode, 0))


def check(trial: Trial) -> RuleOutcome:
    """Check the session guarantees in the modes that use session tokens, until a disk is lost."""
    modes = {mode.name for mode in trial.head.modes if mode.token}
    own = [op for op in trial.operations if op.mode in modes]
    reads = {
        op.index: op
        for op in requests_before_disk_loss(trial, filter(missed_writes.is_answered_read, own))
    }
    breaches = [
        Breach(f"{reads[read].label} missed write #{missed[0]} ({broken})", (missed[0], read))
        for broken, _, read, missed in find_violations(own, trial.head.modes).violations
        if read in reads
    ]
    return RULE.judge(trial, len(reads), breaches=breaches)


def find_violations(
    operations: Iterable[Operation], modes: Sequence[ConsistencyMode]
) -> SessionViolations:
    """Find the reads that violate a session guarantee. `modes` tell which keys keep siblings."""
    reads: Counter[str] = Counter()
    violations: list[Violation] = []
    for own in group_by_key(operations).values():
        rule = missed_writes.choose_missed_write_finder(own, modes)
        writers = _writers(own)
        reads.update(operation.mode for operation in filter(missed_writes.is_answered_read, own))
        for session in _by_client(own):
            violations += _own_writes(session, rule)
            violations += _seen_before(session, rule, writers)
    return SessionViolations(
        reads=dict(sorted(reads.items())),
        violations=tuple(sorted(violations, key=lambda violation: violation.read)),
    )


def _by_client(operations: Iterable[Operation]) -> list[list[Operation]]:
    clients: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        clients[operation.client].append(operation)
    return [clients[name] for name in sorted(clients)]


def _writers(operations: Iterable[Operation]) -> dict[str, Operation]:
    """The write that stored each value."""
    return {
        operation.written: operation
        for operation in operations
        if operation.action is Action.PUT and operation.written is not None
    }


def _own_writes(session: Sequence[Operation], rule: MissedWriteFinder) -> list[Violation]:
    writes = missed_writes.acknowledged_writes(session)
    found: list[Violation] = []
    for read in filter(missed_writes.is_answered_read, session):
        before = [write for write in writes if write.returned_s < read.invoked_s]
        if missed := rule.find_missed_writes(read, before):
            found.append(_violation(Guarantee.READ_YOUR_WRITES, read, missed))
    return found


def _seen_before(
    session: Sequence[Operation], rule: MissedWriteFinder, writers: Mapping[str, Operation]
) -> list[Violation]:
    past = _Past(rule, writers)
    found: list[Violation] = []
    for operation in sorted(session, key=lambda operation: operation.returned_s):
        missed = past.missed_by(operation) if missed_writes.is_answered_read(operation) else []
        if missed:
            found.append(_violation(Guarantee.MONOTONIC_READS, operation, missed))
        past.add(operation, went_back=bool(missed))
    return found


def _violation(guarantee: Guarantee, read: Operation, missed: Sequence[Operation]) -> Violation:
    return Violation(guarantee, read.mode, read.index, tuple(write.index for write in missed))


class _Past:
    """The values of one object that one client has observed so far."""

    def __init__(self, rule: MissedWriteFinder, writers: Mapping[str, Operation]) -> None:
        self._rule = rule
        self._writers = writers
        self._shown: dict[str, float] = {}  # when each value was first shown
        self._newest: str | None = None

    def missed_by(self, read: Operation) -> list[Operation]:
        """The writes that the client had seen and that this read does not show."""
        before = [
            self._writers[text] for text, at_s in self._shown.items() if at_s < read.invoked_s
        ]
        missed = self._rule.find_missed_writes(read, before)
        if not missed and self._newest is not None and self._flips(read, self._newest):
            return [self._writers[self._newest]]
        return missed

    def _flips(self, read: Operation, newest: str) -> bool:
        """Whether a read shows an old value again after a newer one, with last write wins."""
        shown = read.shown or ()
        return (
            self._rule.keeps_one
            and self._shown[newest] < read.invoked_s
            and newest not in shown
            and any(text in self._shown for text in shown)
        )

    def add(self, operation: Operation, *, went_back: bool) -> None:
        """Record the values that an operation showed.

        If it violated monotonic reads (`went_back`), its value does not become the newest one.
        """
        if operation.outcome is not RequestOutcome.OK:
            return
        for text in operation.shown or ():
            if text in self._writers:
                self._shown.setdefault(text, operation.returned_s)
                if not went_back:
                    self._newest = text

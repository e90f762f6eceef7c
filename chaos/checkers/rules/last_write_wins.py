"""Counts the updates that last-write-wins loses, and checks the guarantees that it still gives.

One of several concurrent writes is kept, and the rest are dropped. These losses are counted, but
are not failures. The remaining guarantees are that a read returns at most one value, which a client
wrote; that a written key is not empty; and that no node holds an acknowledged write with a later
timestamp than the returned value.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Action, RequestOutcome, Trial
from chaos.checkers.rules.staleness import check_reads_for_staleness
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import (
    KeyRecord,
    Place,
    describe_unread_replicas,
    key_histories,
    states_by_key,
)
from chaos.checkers.support.percentage import Percentage

RULE: Final = Rule("last write wins keeps only the latest value", "key", is_safety=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class LostUpdates:
    """Acknowledged writes that were overwritten by a client that had not seen them.

    Attributes:
        by_mode: the numbers of acknowledged and of lost writes, by the name of the mode.
        lost_by_key: indexes of the lost ones, for each key that lost any.
    """

    acked: int
    lost: int
    by_mode: Mapping[str, tuple[int, int]]
    lost_by_key: Mapping[Place, tuple[int, ...]]

    @property
    def lost_percent(self) -> float:
        """The lost writes, as a percentage of the acknowledged ones."""
        return Percentage(self.lost, self.acked)


def find_lost_updates(trial: Trial) -> LostUpdates:
    """Count the lost updates of the keys whose final state was read from every primary."""
    by_mode: dict[str, tuple[int, int]] = {}
    lost_by_key: dict[Place, tuple[int, ...]] = {}
    for record in key_histories(trial, Conflicts.LWW):
        if record.final.why_incomplete:
            continue
        lost = frozenset(_lost(record))
        for write in record.acknowledged_writes:
            acked_so_far, lost_so_far = by_mode.get(write.mode, (0, 0))
            by_mode[write.mode] = (acked_so_far + 1, lost_so_far + (write.index in lost))
        if lost:
            lost_by_key[record.place] = tuple(sorted(lost))
    return LostUpdates(
        acked=sum(acked for acked, _ in by_mode.values()),
        lost=sum(lost for _, lost in by_mode.values()),
        by_mode=by_mode,
        lost_by_key=lost_by_key,
    )


class LastWriteWinsAnomalies(NamedTuple):
    """The indexes of the requests to last-write-wins buckets that had a wrong result."""

    stale_reads: set[int]
    lost_updates: set[int]


def find_anomalies(trial: Trial) -> LastWriteWinsAnomalies:
    """Find the stale reads and lost updates in a trial's last-write-wins buckets.

    A chain of lost updates counts once, at its last write. Otherwise, a single false "not found"
    would count the key's whole history, including the writes from before the fault.
    """
    bases = {op.based_on for op in trial.operations if op.is_write and op.is_answered}
    built_on = {text for op in trial.operations if op.index in bases for text in op.shown or ()}
    lost = {index for indexes in find_lost_updates(trial).lost_by_key.values() for index in indexes}
    modes = {mode.name for mode in trial.head.modes if mode.conflicts is Conflicts.LWW}
    reads = check_reads_for_staleness(trial.operations, trial.head.modes)
    return LastWriteWinsAnomalies(
        {read.operation for read in reads if read.is_stale and read.mode in modes},
        {op.index for op in trial.operations if op.index in lost and op.written not in built_on},
    )


def check(trial: Trial) -> RuleOutcome:
    """Check that each last-write-wins key kept one value, the one with the latest timestamp."""
    objects = key_histories(trial, Conflicts.LWW)
    updates = find_lost_updates(trial)
    stamps = _stamps(trial)
    numbers = {"acknowledged_writes": updates.acked, "overwritten_unseen_as_allowed": updates.lost}
    breaches = [b for record in objects for b in _breaches(record, stamps.get(record.place, {}))]
    return RULE.judge(
        trial, len(objects), numbers, breaches=breaches, unknown=describe_unread_replicas(objects)
    )


def _lost(record: KeyRecord) -> Iterator[int]:
    latest = record.final.latest_values
    left = {i for value in latest if not value.deleted for i in record.writers_of(value.text)}
    if not latest or any(value.deleted for value in latest):
        # No value is left, so any delete may have won.
        left |= set(record.deletes)
    known = record.causality.possibly_before(left)
    return (write.index for write in record.acknowledged_writes if write.index not in left | known)


def _breaches(record: KeyRecord, stamps: Mapping[int, int]) -> Iterator[Breach]:
    for operation in record.operations:
        if operation.outcome is RequestOutcome.OK and len(operation.shown or ()) > 1:
            text = f"{operation.label} returned {len(operation.shown or ())} values"
            yield Breach(text, (operation.index,))
    latest = record.final.latest_values
    puts = [write for write in record.acknowledged_writes if write.action is Action.PUT]
    if not latest and puts and not record.deletes and not record.final.why_incomplete:
        yield Breach(
            f"{key_path(record.place)} is missing, although it was never deleted", (puts[-1].index,)
        )
    for value in latest:
        if not value.deleted and not record.writers_of(value.text):
            text = (
                f"{key_path(record.place)} ended as {value.text[:60]!r}, which no client is"
                " known to have"
            )
            writers = record.causality.writers_of(value.text)
            yield Breach(f"{text} written", writers, record.place, kind="unwritten")
    latest_ms = latest[0].modified_at_ms if latest else 0
    for write in record.acknowledged_writes:
        if (
            later_ms := stamps.get(write.index, 0) - latest_ms
        ) > 0 and not record.final.why_incomplete:
            text = f"{write.label} was stored and is {later_ms} ms newer than the surviving value"
            yield Breach(text, (write.index,), kind="outdated")


def _stamps(trial: Trial) -> Mapping[Place, Mapping[int, int]]:
    """The timestamps of writes that any node still holds, by key and index."""
    states = states_by_key(trial)
    stamps: dict[Place, dict[int, int]] = {}
    for record in key_histories(trial, Conflicts.LWW):
        of_object = stamps.setdefault(record.place, {})
        for state in states.get(record.place, ()):
            for value in state.values:
                writers = () if value.deleted else record.writers_of(value.text)
                if len(writers) == 1:
                    of_object[writers[0]] = value.modified_at_ms
    return stamps

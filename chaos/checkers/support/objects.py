"""Each key's history and final state, which most rules start from."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import (
    Action,
    KeyPlacement,
    Operation,
    ReplicaState,
    RequestOutcome,
    StoredSibling,
    Trial,
)
from chaos.checkers.recordings.transfers import TRANSFER_WORKLOADS
from chaos.checkers.support.causality import Causality
from chaos.checkers.support.memo import cache_by_identity
from chaos.checkers.support.messages import key_path
from chaos.errors import RecordingError

Place = tuple[str, str]
"""Bucket and key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalState:
    """The final state of a key on its primaries.

    Attributes:
        values: the union of all primaries' values.
        tombstones: the largest number of tombstones on any one primary.
        why_incomplete: which primaries could not be read, in words; "" if all could.
        is_equal: all primaries held the same state. Holding only tombstones counts as holding
            nothing, because tombstones are being collected.
        is_hinted: some node still held a hint of the key.
    """

    values: tuple[StoredSibling, ...]
    tombstones: int
    why_incomplete: str
    is_equal: bool
    is_hinted: bool

    @property
    def has_converged(self) -> bool:
        """Whether all primaries could be read and were equal, and no hint was left."""
        return self.is_equal and not self.is_hinted and not self.why_incomplete

    @property
    def texts(self) -> tuple[str, ...]:
        """The values that are not tombstones."""
        return tuple(dict.fromkeys(value.text for value in self.values if not value.deleted))

    @property
    def latest_values(self) -> tuple[StoredSibling, ...]:
        """The values with the latest timestamp. With last write wins, a read shows one of them."""
        latest_ms = max((value.modified_at_ms for value in self.values), default=0)
        return tuple(value for value in self.values if value.modified_at_ms == latest_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyRecord:
    """One key's history and final state; `operations` are all requests for it, by index."""

    place: Place
    conflicts: Conflicts
    operations: tuple[Operation, ...]
    causality: Causality
    final: FinalState

    @property
    def writes(self) -> tuple[Operation, ...]:
        """The writes that may have had an effect."""
        return tuple(w for w in self.causality.writes if w.outcome is not RequestOutcome.FAIL)

    @property
    def acknowledged_writes(self) -> tuple[Operation, ...]:
        return tuple(w for w in self.writes if w.outcome is RequestOutcome.OK)

    @property
    def deletes(self) -> tuple[int, ...]:
        """Indexes of the deletes that may have had an effect."""
        return tuple(w.index for w in self.writes if w.action is Action.DELETE)

    def writers_of(self, text: str) -> tuple[int, ...]:
        """Indexes of the writes that may have stored a text."""
        effective = {write.index for write in self.writes}
        return tuple(index for index in self.causality.writers_of(text) if index in effective)

    @property
    def surviving_writes(self) -> set[int]:
        """Indexes of the writes whose values were left in the end."""
        return {index for text in self.final.texts for index in self.writers_of(text)}

    def operation(self, index: int) -> Operation:
        return next(operation for operation in self.operations if operation.index == index)


@cache_by_identity
def key_histories(trial: Trial, conflicts: Conflicts) -> Sequence[KeyRecord]:
    """The `KeyRecord` of each key whose mode resolves conflicts this way, by bucket and key.

    Raises:
        RecordingError: an operation has a mode that the trial does not know.
    """
    modes = {mode.name: mode for mode in trial.head.modes}
    placed = placements_by_key(trial)
    states = states_by_key(trial)
    found = []
    for place, operations in group_by_key(trial.operations).items():
        mode = _mode(modes, operations[0])
        if mode.conflicts is not conflicts or operations[0].workload in TRANSFER_WORKLOADS:
            continue
        found.append(
            KeyRecord(
                place=place,
                conflicts=conflicts,
                operations=tuple(operations),
                causality=Causality(operations),
                final=final_state_of(place, states.get(place, ()), placed.get(place), mode.n),
            )
        )
    return found


@cache_by_identity
def select_by_conflict_mode(trial: Trial, *kinds: Conflicts) -> Trial:
    """A copy of the trial with only the buckets that resolve conflicts in one of these ways.

    The buckets of transfers are always left out, since they have no history of single keys.
    """
    others = {mode.name for mode in trial.head.modes if mode.conflicts not in kinds}
    left_out = {op.bucket for op in (*trial.operations, *trial.last_reads) if op.mode in others}
    left_out |= {op.bucket for op in trial.operations if op.workload in TRANSFER_WORKLOADS}
    return drop_buckets(trial, left_out)


def select_plain_objects(trial: Trial) -> Trial:
    """The trial with only the keys for which stale reads, lost writes and siblings are defined."""
    return select_by_conflict_mode(trial, Conflicts.SIBLINGS, Conflicts.LWW, Conflicts.CONSISTENT)


def drop_buckets(trial: Trial, left_out: set[str]) -> Trial:
    """A trial without these buckets."""
    if not left_out:
        return trial
    return replace(
        trial,
        operations=tuple(op for op in trial.operations if op.bucket not in left_out),
        last_reads=tuple(op for op in trial.last_reads if op.bucket not in left_out),
        final=tuple(state for state in trial.final if state.bucket not in left_out),
    )


def group_by_key(operations: Iterable[Operation]) -> dict[Place, list[Operation]]:
    """The operations on each key, in the order given; keys are sorted."""
    objects: dict[Place, list[Operation]] = defaultdict(list)
    for operation in operations:
        objects[operation.bucket_and_key].append(operation)
    return {place: objects[place] for place in sorted(objects)}


def possibly_applied_writes(trial: Trial) -> dict[Place, list[Operation]]:
    """The writes of each key that may have had an effect."""
    return group_by_key(
        op for op in trial.operations if op.is_write and op.outcome is not RequestOutcome.FAIL
    )


def describe_unread_keys(trial: Trial, places: Iterable[Place]) -> list[str]:
    """Describe the keys that cannot be checked, because none of their final reads succeeded."""
    answered = {
        read.bucket_and_key for read in trial.last_reads if read.outcome is RequestOutcome.OK
    }
    return [
        f"{key_path(place)} has no successful final read"
        for place in sorted(set(places) - answered)
    ]


@cache_by_identity
def placements_by_key(trial: Trial) -> Mapping[Place, KeyPlacement]:
    """The primaries and stand-ins of each key."""
    return {(placement.bucket, placement.key): placement for placement in trial.head.placements}


def describe_unread_replicas(objects: Iterable[KeyRecord]) -> list[str]:
    """Describe the keys that cannot be checked, because a primary could not be read in the end."""
    return [record.final.why_incomplete for record in objects if record.final.why_incomplete]


def states_by_key(trial: Trial) -> Mapping[Place, Sequence[ReplicaState]]:
    """The nodes' final states, by object."""
    states: dict[Place, list[ReplicaState]] = defaultdict(list)
    for state in trial.final:
        states[state.bucket, state.key].append(state)
    return states


def final_state_of(
    place: Place, states: Sequence[ReplicaState], placement: KeyPlacement | None, n: int
) -> FinalState:
    """Compare what the `n` primaries of a key held. `placement` is None if it was not recorded."""
    if placement is None:
        primaries = [state for state in states if state.primary]
        absent = [f"{n - len(primaries)} of {n} replicas"] if len(primaries) < n else []
    else:
        primaries = [state for state in states if state.node in placement.primaries]
        absent = sorted(set(placement.primaries) - {state.node for state in primaries})
    values = dict.fromkeys(value for state in primaries for value in state.values)
    return FinalState(
        values=tuple(values),
        tombstones=max((_tombstones(state) for state in primaries), default=0),
        why_incomplete=f"{key_path(place)} could not be read from {', '.join(absent)}"
        if absent
        else "",
        # Equal digests are enough, since a value may expire between the reads of two replicas.
        is_equal=min(len(set(map(_tag, primaries))), len({primary.digest for primary in primaries}))
        <= 1,
        is_hinted=any(state.hinted_for for state in states),
    )


def _mode(modes: Mapping[str, ConsistencyMode], operation: Operation) -> ConsistencyMode:
    if operation.mode not in modes:
        raise RecordingError(
            f"operation {operation.index} uses a mode that its trial does not define:"
            f" {operation.mode!r}"
        )
    return modes[operation.mode]


def _tombstones(state: ReplicaState) -> int:
    return sum(value.deleted for value in state.values)


def _tag(state: ReplicaState) -> str:
    is_live = any(not value.deleted for value in state.values)
    return state.digest or "" if is_live else ""

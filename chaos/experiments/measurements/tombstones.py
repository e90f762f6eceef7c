"""Checks the outcome of deletes, from what clients read and what nodes held. Pure."""

from typing import Final

from chaos.checkers.findings import Unknown
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome, Trial
from chaos.checkers.support.blind_spots import interpret_wait, why_unknown
from chaos.checkers.support.causality import Causality
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.missed_writes import is_answered_read
from chaos.checkers.support.objects import Place, group_by_key, states_by_key
from chaos.workloads.scripted_deletes import FINAL_READ
from chaos.workloads.workload import PRELOAD

FORGOTTEN_S_MAX: Final = 60.0
"""The time limit for collecting tombstones after the last fault. A third of this is typical."""

FORGOTTEN: Final = "forgotten"
"""The name of the trial event at which no node held a tombstone any more."""

BURIED: Final = "deleted keys whose tombstone two nodes held while a primary was dead"
MISSING: Final = "deleted keys whose tombstone fewer than two nodes held while a primary was dead"

TORN: Final = "torn"
"""The workload whose keys are written on one side of a split and deleted on the other."""


DELETED_VALUES_STAY_DELETED: Final = Rule(
    "a deleted value is never read again", "read", is_safety=True, needs_cases=True
)
READS_MATCH_PRIMARIES: Final = Rule(
    "every node returns the writes that followed a delete",
    "read",
    needs_cases=True,
    statement="after the deletes, every node returns the values that the primaries hold",
)
COLLECTION_WAITS_FOR_PRIMARIES: Final = Rule(
    "no tombstone is collected while a primary is down", "tombstone", needs_cases=True
)
TOMBSTONES_ARE_COLLECTED: Final = Rule(
    "all tombstones are eventually collected",
    "delete",
    statement="all tombstones of deleted keys are eventually collected",
)


def check_deletes(trial: Trial) -> tuple[RuleOutcome, ...]:
    """Check that deleted values stay gone, later writes stay, and tombstones are collected.

    No tombstone may be collected while a primary is down.
    """
    return (_never_shown(trial), _all_there(trial), _waits(trial), _forgets(trial))


def deleted_keys(trial: Trial) -> set[Place]:
    """The objects that a client has deleted."""
    return {operation.bucket_and_key for operation in trial.operations if _is_deletion(operation)}


def keys_left_deleted(trial: Trial) -> set[Place]:
    """The keys that had only a tombstone when the faults were over."""
    forgotten_s = trial.head.event_time_s(FORGOTTEN) or float("inf")
    puts = (op for op in trial.operations if op.action is Action.PUT and op.note != PRELOAD)
    return deleted_keys(trial) - {
        put.bucket_and_key for put in puts if put.invoked_s <= forgotten_s
    }


def tombstones_collected_after_s(trial: Trial) -> float | None:
    """Seconds from the end of the last fault until no tombstone was left; None if some stayed."""
    forgotten_s = trial.head.event_time_s(FORGOTTEN)
    healed_s = trial.head.event_time_s("healed")
    return None if forgotten_s is None or healed_s is None else forgotten_s - healed_s


def measure_collection_s(trial: Trial) -> float | Unknown | None:
    """Like `tombstones_collected_after_s`, but None only if tombstones were seen to remain."""
    healed_s = trial.head.event_time_s("healed")
    return interpret_wait(trial, tombstones_collected_after_s(trial), healed_s, FORGOTTEN_S_MAX)


def reads_after_deletion(trial: Trial) -> list[Operation]:
    """The reads of keys that had been deleted before."""
    deleted_s: dict[Place, float] = {}
    for operation in filter(_is_deletion, trial.operations):
        deleted_s.setdefault(operation.bucket_and_key, operation.returned_s)
    reads = filter(is_answered_read, trial.operations)
    return [
        read for read in reads if read.invoked_s > deleted_s.get(read.bucket_and_key, float("inf"))
    ]


def find_resurrections(trial: Trial) -> dict[int, Breach]:
    """Reads that showed a value deleted before they began, by their index.

    With R + W > N in strict quorums, every such read counts. In other modes, only those after the
    tombstones were collected do.
    """
    overlap = {mode.name for mode in trial.head.modes if mode.has_overlapping_quorums}
    forgotten_s = trial.head.event_time_s(FORGOTTEN) or float("inf")
    found: dict[int, Breach] = {}
    for operations in group_by_key(trial.operations).values():
        causality = Causality(operations)
        for delete in filter(_is_deletion, operations):
            gone = causality.certain_ancestors(delete.index)
            from_s = delete.returned_s if delete.mode in overlap else forgotten_s
            for read in operations:
                writers = map(causality.writers_of, read.shown or ())
                if not is_answered_read(read) or read.invoked_s < from_s:
                    continue
                if any(of_one and gone.issuperset(of_one) for of_one in writers):
                    text = f"{read.label} returned the value that {delete.label} had deleted"
                    found[read.index] = Breach(text, (delete.index, read.index))
    return found


def _never_shown(trial: Trial) -> RuleOutcome:
    reads = reads_after_deletion(trial)
    return DELETED_VALUES_STAY_DELETED.judge(
        trial, len(reads), breaches=find_resurrections(trial).values()
    )


def _all_there(trial: Trial) -> RuleOutcome:
    """Check that the final reads through every node show what the key's primaries hold."""
    held: dict[Place, set[str]] = {}
    for state in trial.final:
        texts = held.setdefault((state.bucket, state.key), set())
        texts |= {value.text for value in state.values if state.primary and not value.deleted}
    looks = list(filter(_is_look, trial.operations))
    breaches = [
        Breach(f"{look.label} did not return the value that the primaries hold", (look.index,))
        for look in looks
        if set(look.shown or ()) != held.get(look.bucket_and_key, set())
    ]
    return READS_MATCH_PRIMARIES.judge(trial, len(looks), breaches=breaches)


def _waits(trial: Trial) -> RuleOutcome:
    buried, missing = (trial.head.figures.get(name, 0) for name in (BURIED, MISSING))
    return COLLECTION_WAITS_FOR_PRIMARIES.judge(
        trial, int(buried + missing), {"on_two_nodes": buried}, holds=not missing
    )


def _forgets(trial: Trial) -> RuleOutcome:
    """Check that no node holds a tombstone of a deleted key in the end."""
    left = [
        Breach(f"{state.node} still holds a tombstone for {key_path(place)}", (), place, state.node)
        for place, states in states_by_key(trial).items()
        if all(value.deleted for state in states for value in state.values)
        for state in states
        if state.values
    ]
    after_s = tombstones_collected_after_s(trial)
    numbers = {"all_gone_after_s": after_s, "limit_s": FORGOTTEN_S_MAX}
    deletes = sum(map(_is_deletion, trial.operations))
    time_s = measure_collection_s(trial)
    return TOMBSTONES_ARE_COLLECTED.judge(
        trial,
        deletes,
        numbers,
        breaches=left,
        holds=time_s is not None,
        unknown=why_unknown(time_s),
    )


def _is_deletion(operation: Operation) -> bool:
    return operation.action is Action.DELETE and operation.outcome is RequestOutcome.OK


def _is_look(operation: Operation) -> bool:
    return operation.note == FINAL_READ and operation.outcome is RequestOutcome.OK

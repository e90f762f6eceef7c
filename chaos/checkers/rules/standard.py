"""The rules that apply to every trial, regardless of its faults."""

from typing import Final

from chaos.checkers.outcomes import RuleOutcome
from chaos.checkers.recordings.expiry import RIVAL_TTLS, WRITTEN
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.transfers import TRANSFERS
from chaos.checkers.rules import (
    commands,
    consistent_buckets,
    convergence,
    copies,
    datatypes,
    definite_failures,
    expiry,
    fault_effects,
    health,
    hints,
    integrity,
    last_reads,
    last_write_wins,
    lists,
    lost_writes,
    primaries,
    quorum_intersection,
    redis_clients,
    resurrection,
    sessions,
    sibling_sets,
    transfers,
)
from chaos.checkers.support.objects import drop_buckets, select_by_conflict_mode

SIBLING_CHECKS: Final = (lost_writes.check, sibling_sets.check, resurrection.check)


def check_standard_rules(
    trial: Trial, *, hints_may_expire: bool = False
) -> tuple[RuleOutcome, ...]:
    """Check every rule that applies to a trial, each on the keys that it covers.

    Raises:
        RecordingError: an operation has a mode that the trial does not know.
    """
    asked = {operation.mode for operation in trial.operations}
    modes = [mode for mode in trial.head.modes if mode.name in asked]
    conflicts = {mode.conflicts for mode in modes}
    plain = select_by_conflict_mode(trial, Conflicts.SIBLINGS, Conflicts.LWW)
    redis = redis_clients.select_redis_keys(trial)
    consistent = select_by_conflict_mode(trial, Conflicts.CONSISTENT)
    timed = {op.bucket for op in trial.operations if op.workload == RIVAL_TTLS}
    computed = drop_buckets(select_by_conflict_mode(trial, Conflicts.COUNTER, Conflicts.SET), timed)
    intersecting = quorum_intersection.intersecting_modes(plain)
    has_transfers = any(op.workload == TRANSFERS for op in trial.operations)
    rules = (
        # Integrity comes first, because later rules would report a damaged value as a lost write.
        (integrity.check, plain, plain.operations or not asked),
        (copies.check_w_copies, plain, trial.copies),
        (copies.check_copies_in_move, plain, trial.copies and trial.head.event_time_s("ordered")),
        (lists.check, plain, trial.lists),
        *((check, plain, Conflicts.SIBLINGS in conflicts) for check in SIBLING_CHECKS),
        (last_write_wins.check, plain, Conflicts.LWW in conflicts),
        (redis_clients.check, redis, redis.operations),
        (commands.check, trial, any(mode.linearizable for mode in modes)),
        (transfers.check_total, trial, has_transfers),
        (transfers.check_balances, trial, has_transfers),
        (consistent_buckets.check, consistent, consistent.operations),
        (expiry.check_leases, redis, any(op.workload == "leases" for op in redis.operations)),
        (datatypes.check, computed, computed.operations),
        (expiry.check_longest_ttl_wins, trial, timed),
        (quorum_intersection.check, plain, intersecting & {op.mode for op in plain.operations}),
        (primaries.check, trial, primaries.is_pr_pw_rule_applicable(trial)),
        (sessions.check, plain, any(mode.token for mode in modes)),
        (expiry.check_ttls, plain, any(op.note == WRITTEN for op in plain.operations)),
        (convergence.check, trial, True),
        (definite_failures.check, trial, True),
        (last_reads.check, plain, plain.last_reads),
    )
    is_counted = not any(fault.kind == "wipe" for fault in trial.head.faults)
    return (
        *fault_effects.check_fault_injection(trial),
        *(check(keys) for check, keys, applies in rules if applies),
        hints.check(trial, exact=is_counted, may_expire=hints_may_expire),
        health.check(trial),
    )

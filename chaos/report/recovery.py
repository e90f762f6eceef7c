"""The time that replicas took to converge after a fault, as a figure and in words."""

from typing import Final

from chaos.checkers.findings import RecoveryTime
from chaos.checkers.recordings.recording import Recovery, RecoveryOutcome, Trial

_PRECISION_S: Final = 0.2
"""If the lab could not time a recovery this precisely, its sentence gives both bounds."""


def measure_recovery(trial: Trial, mode: str | None = None) -> RecoveryTime | None:
    """The slowest recovery of a mode's buckets, or of all buckets, after any fault of a trial.

    None if no recovery was observed, because there was no fault or it never ended.
    """
    slowest = _find_slowest(trial, mode)
    if slowest is None:
        return None
    return RecoveryTime(slowest.until_s - slowest.healed_s, slowest.outcome, _is_imprecise(slowest))


def converged_at_s(trial: Trial) -> float | None:
    """When all buckets had converged after the last fault; None if that was not observed."""
    recoveries = trial.head.recoveries
    healed_s = max((recovery.healed_s for recovery in recoveries), default=None)
    last = [recovery for recovery in recoveries if recovery.healed_s == healed_s]
    if any(recovery.outcome is not RecoveryOutcome.CONVERGED for recovery in last):
        return None
    return max((recovery.until_s for recovery in last), default=None)


def _is_imprecise(recovery: Recovery) -> bool:
    has_converged = recovery.outcome is RecoveryOutcome.CONVERGED
    return has_converged and recovery.until_s - recovery.behind_s > _PRECISION_S


def _find_slowest(trial: Trial, mode: str | None) -> Recovery | None:
    def slowness(recovery: Recovery) -> tuple[bool, float]:
        has_failed = recovery.outcome is RecoveryOutcome.NOT_CONVERGED
        return has_failed, recovery.until_s - recovery.healed_s

    recoveries = [recovery for recovery in trial.head.recoveries if mode in (None, recovery.mode)]
    return max(recoveries, key=slowness, default=None)


def describe_recovery(trial: Trial) -> str:
    """Sentences about the trial's slowest recovery; "" if the trial had no fault."""
    faults = trial.head.faults
    slowest = _find_slowest(trial, None)
    if slowest is None:
        if any(fault.ended is None for fault in faults):
            return "A fault never ended, so the time to converge was not measured."
        return "The time to converge was not measured." if faults else ""
    ends_s = {recovery.healed_s for recovery in trial.head.recoveries}
    sentences = [_describe_outcome(slowest, "the fault" if len(ends_s) == 1 else "a fault")]
    if len(ends_s) > 1:
        sentences.append(f"That was the slowest of {len(ends_s)} recoveries.")
    quiet_s = trial.head.event_time_s("quiet")
    if quiet_s is not None and quiet_s < slowest.behind_s:
        sentences.append("The load had stopped before then.")
    if slowest.watched < slowest.keys:
        sentences.append(
            f"The lab observed {slowest.watched:,} of that bucket's {slowest.keys:,} keys."
        )
    if any(fault.ended is None for fault in faults):
        sentences.append("Another fault never ended.")
    return " ".join(sentences)


def _describe_outcome(recovery: Recovery, fault: str) -> str:
    behind_s = recovery.behind_s - recovery.healed_s
    until_s = recovery.until_s - recovery.healed_s
    if recovery.outcome is RecoveryOutcome.NOT_CONVERGED:
        return f"The replicas did not converge within {until_s:.1f} s after {fault} ended."
    if recovery.outcome is RecoveryOutcome.INTERRUPTED:
        return (
            f"The replicas had not been seen to converge {until_s:.1f} s after {fault} ended, when"
            " the next fault began."
        )
    took = f"{until_s:.1f} s"
    if _is_imprecise(recovery):
        took = f"between {behind_s:.1f} s and {took}" if behind_s else f"at most {took}"
    return f"The replicas converged {took} after {fault} ended."

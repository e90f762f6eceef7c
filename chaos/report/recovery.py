"""The time that replicas took to converge after a fault, as a figure and in words."""

from typing import Final

from chaos.checkers.findings import RecoveryTime, Unknown, slowest_recovery
from chaos.checkers.recordings.recording import Recovery, RecoveryOutcome, Trial

_PRECISION_S: Final = 0.2
"""If the lab could not time a recovery this precisely, its sentence gives both bounds."""

_BLIND_S_MAX: Final = 5.0
"""If the lab saw nothing for longer, a time would measure the lab instead of the replicas."""


def measure_recovery(trial: Trial, mode: str | None = None) -> RecoveryTime | Unknown | None:
    """The slowest recovery of a mode's buckets, or of all buckets, after any fault of a trial.

    None if no recovery was observed, because there was no fault or it never ended.
    """
    slowest = _find_slowest(trial, mode)
    return _measure(slowest) if slowest else None


def converged_at_s(trial: Trial) -> float | None:
    """When all buckets had converged after the last fault; None if that was not observed."""
    recoveries = trial.head.recoveries
    healed_s = max((recovery.healed_s for recovery in recoveries), default=None)
    last = [recovery for recovery in recoveries if recovery.healed_s == healed_s]
    if all(isinstance(time, RecoveryTime) and time.has_converged for time in map(_measure, last)):
        return max((recovery.until_s for recovery in last), default=None)
    return None


def _measure(recovery: Recovery) -> RecoveryTime | Unknown:
    """Interpret an observation. Only a replica that was seen to be behind shows a failure."""
    behind_s = recovery.behind_s - recovery.healed_s
    blind_s = recovery.until_s - recovery.behind_s
    if recovery.outcome is RecoveryOutcome.CONVERGED:
        if blind_s > _BLIND_S_MAX:
            return Unknown(f"the lab needed {blind_s:.1f} s to read the replicas")
        until_s = recovery.until_s - recovery.healed_s
        return RecoveryTime(until_s, recovery.outcome, is_upper_bound=blind_s > _PRECISION_S)
    if _is_preempted(recovery):
        return Unknown("the next fault began before the lab had read the replicas")
    if blind_s > _BLIND_S_MAX or not behind_s:
        return Unknown(f"the lab could not read all replicas within {blind_s:.1f} s")
    return RecoveryTime(behind_s, recovery.outcome)


def _is_preempted(recovery: Recovery) -> bool:
    is_interrupted = recovery.outcome is RecoveryOutcome.INTERRUPTED
    return is_interrupted and recovery.behind_s == recovery.healed_s


def _find_slowest(trial: Trial, mode: str | None) -> Recovery | None:
    """The slowest recovery. One that the next fault preempted counts only if there is no other."""
    recoveries = [recovery for recovery in trial.head.recoveries if mode in (None, recovery.mode)]
    observed = [recovery for recovery in recoveries if not _is_preempted(recovery)]
    by_time = {_measure(recovery): recovery for recovery in observed or recoveries}
    slowest = slowest_recovery(by_time)
    return by_time[slowest] if slowest else None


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
    time = _measure(recovery)
    if isinstance(time, Unknown):
        return f"The time to converge is not known, because {time.reason}."
    took = f"{time.seconds:.1f} s"
    if time.outcome is RecoveryOutcome.NOT_CONVERGED:
        return f"The replicas did not converge within {took} after {fault} ended."
    if time.outcome is RecoveryOutcome.INTERRUPTED:
        return f"A replica was still behind {took} after {fault} ended. The next fault then began."
    if time.is_upper_bound:
        behind_s = recovery.behind_s - recovery.healed_s
        took = f"between {behind_s:.1f} s and {took}" if behind_s else f"at most {took}"
    return f"The replicas converged {took} after {fault} ended."

"""Builds the record of a bucket's recovery."""

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Recovery, RecoveryOutcome


def make_recovery(mode: ConsistencyMode, outcome: RecoveryOutcome, *, seconds: float) -> Recovery:
    """A recovery from a fault that ended 5 s into its trial."""
    return Recovery(
        mode=mode.name,
        bucket="b",
        outcome=outcome,
        healed_s=5.0,
        behind_s=5.0 + seconds,
        until_s=5.0 + seconds,
        keys=1,
        watched=1,
    )

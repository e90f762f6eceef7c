"""Situations that a run must reach at least once, or it proves nothing about them.

FoundationDB and Antithesis assert "sometimes" beside "always" for the same reason.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from chaos.checkers.findings import RuleOutcome, Verdict
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.counters import MENDED, READ_REPAIRS, rise
from chaos.checkers.support.messages import listed

RULE: Final = "the run reached the situations that it tests"

SIBLINGS: Final = "siblings"
HINT: Final = "a hint"
REPAIR: Final = "a repair"
UNMET: Final = "a request that failed its quorum"


_MET: Final[Mapping[str, Callable[[Trial], bool]]] = {
    SIBLINGS: lambda trial: any(len(one.shown or ()) > 1 for one in trial.operations),
    HINT: lambda trial: trial.head.hints.get("stored", 0) > 0,
    REPAIR: lambda trial: rise(trial, (*MENDED, *READ_REPAIRS)) > 0,
    UNMET: lambda trial: any(one.status in (503, 507) for one in trial.operations),
}


def check(trials: Sequence[Trial], meets: Collection[str]) -> RuleOutcome:
    """Look for each situation in `meets` in all trials together."""
    missed = [what for what in meets if not any(map(_MET[what], trials))]
    return RuleOutcome(
        rule=RULE,
        verdict=Verdict.INVALID if missed else Verdict.PASS,
        said=f"missing: {listed(missed)}" if missed else f"it had {listed(list(meets))}",
    )

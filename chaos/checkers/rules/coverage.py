"""Situations that a run must reach at least once, or it proves nothing about them.

FoundationDB and Antithesis have "sometimes" assertions as well as "always" assertions for the same
reason.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.counters import KEYS_REPAIRED, READ_REPAIRS, sampled_increase

RULE: Final = Rule("the run reached the situations it is meant to test", "trial")

SIBLINGS: Final = "siblings"
HINT: Final = "hint"
REPAIR: Final = "repair"
UNMET: Final = "unmet-quorum"


_MET: Final[Mapping[str, Callable[[Trial], bool]]] = {
    SIBLINGS: lambda trial: any(len(operation.shown or ()) > 1 for operation in trial.operations),
    HINT: lambda trial: trial.head.hints.get("stored", 0) > 0,
    REPAIR: lambda trial: sampled_increase(trial, (*KEYS_REPAIRED, *READ_REPAIRS)) > 0,
    UNMET: lambda trial: any(operation.status in (503, 507) for operation in trial.operations),
}


def check(trials: Sequence[Trial], meets: Collection[str]) -> RuleOutcome:
    """Count the trials that reached each situation in `meets`. INVALID if one never occurred."""
    numbers = {what: sum(map(_MET[what], trials)) for what in meets}
    unknown = [
        f"no trial reached the situation “{name}”" for name, count in numbers.items() if not count
    ]
    return RULE.judge(None, len(trials), numbers, unknown=unknown)

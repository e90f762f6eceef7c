"""What a run should have met at least once; else it proves nothing about it.

A rule that nothing ever tried holds always: FoundationDB and Antithesis assert "sometimes" beside
"always" for the same reason.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from chaos.checkers.support.counters import MENDED, READ_REPAIRS, rise
from chaos.model.findings import RuleOutcome, Verdict
from chaos.model.recording import Outcome, Trial

RULE: Final = "what was to be met was met"

SIBLINGS: Final = "siblings"
HINT: Final = "a hint"
REPAIR: Final = "a repair"
UNMET: Final = "a quorum that was not met"


def _has_siblings(trial: Trial) -> bool:
    return any(len(operation.shown or ()) > 1 for operation in trial.operations)


def _has_hint(trial: Trial) -> bool:
    return trial.head.hints.get("stored", 0) > 0


def _has_repair(trial: Trial) -> bool:
    return rise(trial, (*MENDED, *READ_REPAIRS)) > 0


def _has_unmet_quorum(trial: Trial) -> bool:
    return any(op.outcome is not Outcome.OK and op.status == 503 for op in trial.operations)


_MET: Final[Mapping[str, Callable[[Trial], bool]]] = {
    SIBLINGS: _has_siblings,
    HINT: _has_hint,
    REPAIR: _has_repair,
    UNMET: _has_unmet_quorum,
}


def check(trials: Sequence[Trial], meets: Collection[str]) -> RuleOutcome:
    """Look for each in all trials together.

    Args:
        trials: of the run.
        meets: what should be met; names above.
    """
    missed = [what for what in meets if not any(map(_MET[what], trials))]
    return RuleOutcome(
        rule=RULE,
        verdict=Verdict.INVALID if missed else Verdict.PASS,
        said=f"the run never met {' nor '.join(missed)}" if missed else ", ".join(meets),
    )

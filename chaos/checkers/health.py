"""Nothing crashed: no node exited by itself, logged an error, or had a background job fail."""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.support.messages import Breach, counted, ruled
from chaos.checkers.support.processes import lives
from chaos.model.findings import RuleOutcome
from chaos.model.recording import Trial

RULE: Final = "nothing crashed"

_FAILURES: Final = "task_failures_total"


def check(trial: Trial) -> RuleOutcome:
    """Look for crashes in logs and for failed jobs in the figures."""
    looks = sum(_FAILURES in figures for life in lives(trial.samples) for figures in life.figures)
    return ruled(
        RULE,
        trial,
        is_safety=True,
        kept=f"no job failed and no crash was logged, in {counted(looks, 'sample')} of"
        f" {counted(len(trial.head.nodes), 'node')}",
        breaches=[*_breaches(trial)],
        unknown=[] if looks else ["no node was sampled"],
    )


def _breaches(trial: Trial) -> Iterator[Breach]:
    for problem in trial.head.problems:
        yield Breach(problem)
    for life in lives(trial.samples):
        failures = max(figures.get(_FAILURES, 0.0) for figures in life.figures)
        if failures:
            yield Breach(f"{counted(int(failures), 'job')} of {life.node} failed")

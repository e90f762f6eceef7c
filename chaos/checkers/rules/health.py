"""Nothing crashed: no node exited by itself, hung at its start, logged an error or failed a job."""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.findings import RuleOutcome
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.arrivals import unlike_plan
from chaos.checkers.support.messages import Breach, counted, ruled
from chaos.checkers.support.processes import lives

RULE: Final = "nothing crashed"

_FAILURES: Final = "task_failures_total"


def check(trial: Trial) -> RuleOutcome:
    """Look for crashes in logs and for failed jobs in the figures."""
    looks = sum(_FAILURES in figures for life in lives(trial.samples) for figures in life.figures)
    excuse = starved(trial)
    return ruled(
        RULE,
        trial,
        is_safety=True,
        kept=f"no job failed and no crash was logged, in {counted(looks, 'sample')} of"
        f" {counted(len(trial.head.nodes), 'node')}",
        breaches=[] if excuse else [*_crashes(trial), *map(Breach, _not_serving(trial))],
        unknown=[excuse] if excuse else [] if looks else ["no node was sampled"],
    )


def starved(trial: Trial) -> str:
    """Why a node that never served again is no proof of a bug: nothing crashed, and the lab itself
    could not keep to its plan. "" if there is no such node, or no such excuse.
    """
    nodes, busy = "; ".join(_not_serving(trial)), unlike_plan(trial)
    return f"{nodes}; {busy}" if nodes and busy and not any(_crashes(trial)) else ""


def _not_serving(trial: Trial) -> list[str]:
    states = trial.samples[-1].states if trial.samples else {}
    starting = (node for node, state in states.items() if state == "starting")
    return [f"{node} was running, but did not serve in time after its start" for node in starting]


def _crashes(trial: Trial) -> Iterator[Breach]:
    for problem in trial.head.problems:
        yield Breach(problem)
    for life in lives(trial.samples):
        failures = max(figures.get(_FAILURES, 0.0) for figures in life.figures)
        if failures:
            yield Breach(f"{counted(int(failures), 'job')} of {life.node} failed")

"""Checks that no node exited unexpectedly, hung at startup, logged an error or failed a job."""

from collections.abc import Iterator
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.arrivals import describe_load_deviation
from chaos.checkers.support.blind_spots import describe_busy_machine
from chaos.checkers.support.processes import samples_by_process
from dynamo.core.reports.wording import pluralize

RULE: Final = Rule(
    "nothing crashed",
    "sample",
    is_safety=True,
    needs_cases=True,
    statement="no node crashed, hung at startup or reported an internal error",
)

_FAILURES: Final = "task_failures_total"


def check(trial: Trial) -> RuleOutcome:
    """Look for crashes in the logs, and for failed background jobs in the sampled metrics."""
    looks = sum(
        _FAILURES in figures
        for life in samples_by_process(trial.samples)
        for figures in life.figures
    )
    excuse = describe_start_under_overload(trial)
    breaches = [] if excuse else [*_crashes(trial), *_not_serving(trial)]
    numbers = {"nodes": len(trial.head.nodes)}
    return RULE.judge(trial, looks, numbers, breaches=breaches, unknown=excuse)


def describe_start_under_overload(trial: Trial) -> str:
    """Describe a node that never finished starting, if an overloaded machine explains that.

    Returns "" unless there is such a node, nothing crashed, and the machine was too busy.
    """
    nodes = "; ".join(breach.description for breach in _not_serving(trial))
    busy = describe_load_deviation(trial) or describe_busy_machine(trial)
    return f"{nodes}; {busy}" if nodes and busy and not any(_crashes(trial)) else ""


def _not_serving(trial: Trial) -> list[Breach]:
    states = trial.samples[-1].states if trial.samples else {}
    starting = (node for node, state in states.items() if state == "starting")
    text = "was running, but did not become ready in time"
    return [Breach(f"{node} {text}", node=node) for node in starting]


def _crashes(trial: Trial) -> Iterator[Breach]:
    for problem in trial.head.problems:
        yield Breach(problem)
    for life in samples_by_process(trial.samples):
        failures = max(figures.get(_FAILURES, 0.0) for figures in life.figures)
        if failures:
            yield Breach(
                f"{pluralize(int(failures), 'background job')} failed on {life.node}",
                node=life.node,
            )

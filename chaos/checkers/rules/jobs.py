"""Checks the outcomes of a queue's jobs. A worker runs a job if its pop was acknowledged."""

from collections import Counter
from typing import Final

from chaos.checkers.findings import JobCounts
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, RequestOutcome, Trial

QUEUE: Final = "queue"
"""The name of the workload."""

JOBS_WERE_COUNTED: Final = Rule("the queue's jobs were counted", "job", is_safety=True)
RULE: Final = Rule(
    "no job runs twice, and a job is lost only if its pop gets no reply",
    "job",
    is_safety=True,
    statement="no job runs twice, and no more jobs are lost than pops got no reply",
)


def count_jobs(trial: Trial) -> JobCounts | None:
    """Count the pushed, lost and repeated jobs; None if the trial has no queue."""
    if not (own := [operation for operation in trial.operations if operation.workload == QUEUE]):
        return None
    pushed = [
        operation.written
        for operation in own
        if (operation.action, operation.outcome) == (Action.PUT, RequestOutcome.OK)
    ]
    pops = [operation for operation in own if operation.action is Action.DELETE]
    runs = Counter(job for pop in pops for job in pop.shown or ())
    return JobCounts(
        pushed=len(pushed),
        lost=sum(job not in runs for job in pushed),
        run_twice=sum(times > 1 for times in runs.values()),
        unknown_pops=sum(pop.outcome is RequestOutcome.INFO for pop in pops),
        is_drained=own[-1].shown == (),
    )


def check(trial: Trial, jobs: JobCounts, *, is_promised: bool) -> RuleOutcome:
    """Check that the queue was filled and emptied, so that the job counts are valid.

    If the store guarantees it (`is_promised`), also check that no job ran twice, and that no more
    jobs were lost than pops had an unknown outcome.
    """
    numbers = {"lost": jobs.lost, "run_twice": jobs.run_twice, "unknown_pops": jobs.unknown_pops}
    is_broken = jobs.run_twice or (jobs.is_drained and jobs.lost > jobs.unknown_pops)
    unknown = "" if jobs.pushed and jobs.is_drained else "the queue was not both filled and drained"
    rule, holds = (RULE, not is_broken) if is_promised else (JOBS_WERE_COUNTED, True)
    return rule.judge(trial, jobs.pushed, numbers, holds=holds, unknown=unknown)

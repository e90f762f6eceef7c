"""What became of the jobs of a queue. A worker runs a job if its pop was acknowledged."""

from collections import Counter
from typing import Final

from chaos.checkers.findings import JobCounts, RuleOutcome
from chaos.checkers.recordings.recording import Action, Outcome, Trial
from chaos.checkers.support.messages import Breach, counted, ruled

QUEUE: Final = "queue"
"""The name of the workload."""

MEASURED: Final = "the jobs of the queue were counted"
RULE: Final = "no job runs twice, and only a pop without an answer loses one"


def count(trial: Trial) -> JobCounts | None:
    """None if the trial has no queue."""
    if not (own := [one for one in trial.operations if one.workload == QUEUE]):
        return None
    pushed = [one.written for one in own if (one.action, one.outcome) == (Action.PUT, Outcome.OK)]
    pops = [one for one in own if one.action is Action.DELETE]
    runs = Counter(job for one in pops for job in one.shown or ())
    return JobCounts(
        pushed=len(pushed),
        lost=sum(job not in runs for job in pushed),
        run_twice=sum(times > 1 for times in runs.values()),
        unknown_pops=sum(one.outcome is Outcome.INFO for one in pops),
        is_drained=own[-1].shown == (),
    )


def check(trial: Trial, jobs: JobCounts, *, is_promised: bool) -> RuleOutcome:
    """Whether the counts can be trusted and, if that `is_promised`, are what `RULE` allows."""
    said = (
        f"of {counted(jobs.pushed, 'job')}, {jobs.lost} were lost and {jobs.run_twice} ran twice;"
        f" {counted(jobs.unknown_pops, 'pop')} had an unknown outcome"
    )
    is_broken = jobs.run_twice or (jobs.is_drained and jobs.lost > jobs.unknown_pops)
    return ruled(
        RULE if is_promised else MEASURED,
        trial,
        is_safety=True,
        kept=said,
        breaches=[Breach(said)] if is_promised and is_broken else [],
        unknown=[] if jobs.pushed and jobs.is_drained else ["the queue was not filled and emptied"],
    )

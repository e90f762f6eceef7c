"""Checks a recording against the rules for every run, and against the experiment's own rules."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from chaos.checkers.findings import (
    Anomalies,
    Findings,
    RunJudgement,
    Unknown,
    collect_findings,
    make_observation,
)
from chaos.checkers.outcomes import Breach, LabVerdict, Rule, RuleOutcome, verdict_of_run
from chaos.checkers.recordings.recording import LATE, Recording, RequestOutcome, Trial
from chaos.checkers.rules import coverage, health, lost_writes, reads, redis_clients, web_sessions
from chaos.checkers.rules.last_write_wins import find_lost_updates
from chaos.checkers.support.arrivals import describe_load_deviation
from chaos.checkers.support.blind_spots import describe_busy_machine
from chaos.checkers.support.messages import join_words
from chaos.checkers.support.missed_writes import is_answered_read
from chaos.checkers.support.objects import select_plain_objects
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.impact import check_reads, measure_impact
from chaos.experiments.measurements.latency import measure_latency
from chaos.experiments.runner.simulated_run import find_real_requirement
from chaos.faults.links import PAST, CutKind
from chaos.report.recovery import measure_recovery
from chaos.report.sentences import describe_comparison
from chaos.report.summary import summarize_run
from chaos.report.times import requests_under_load

MEASUREMENTS_MATCH_PREDICTIONS: Final = Rule("measurements match the predictions", "prediction")
PLANNED_LOAD_WAS_SENT: Final = Rule("the planned load was sent", "request")
TRIAL_COMPLETED: Final = Rule("the trial ran to completion", "trial")
TRIAL_HAD_FAULTS_AND_WRITES: Final = Rule(
    "the trial had the planned faults and acknowledged writes", "trial"
)


def judge_run(experiment: Experiment, recording: Recording) -> RunJudgement:
    """Check a recorded run against all rules, and return its verdict and findings."""
    findings = _conclude(experiment, recording)
    # The headline names the first reason for an inconclusive run, so the root causes come first.
    outcomes = (
        *map(check_ran_to_end, recording.trials),
        *map(check_load_was_sent, recording.trials),
        *_tried(experiment, recording),
        *(outcome for trial in recording.trials for outcome in experiment.rules(trial)),
        *([coverage.check(recording.trials, experiment.meets)] if experiment.meets else []),
        *findings.rules,
        *_predictions(findings),
    )
    busy = {trial.name: describe_busy_machine(trial) for trial in recording.trials}
    any_busy = next(filter(None, busy.values()), "")  # for the outcomes of the whole run
    rules = [_excuse(outcome, busy.get(outcome.trial, any_busy)) for outcome in outcomes]
    run = recording.run
    tables = filter(None, [reads.tabulate_stale_reads(recording.trials)])
    impact = tuple(row for trial in recording.trials for row in measure_impact(trial))
    headlines = findings.rules if experiment.has_headline_rules else ()
    title = experiment.displayed_title or f"{experiment.id}: {experiment.title}"
    summary = summarize_run(
        recording.trials, replace(findings, impact=impact), is_brief=experiment.is_brief
    )
    return RunJudgement(
        experiment=experiment.name,
        title=f"{title} (simulated)" if run.simulated else title,
        hypothesis=experiment.hypothesis,
        faults=f"{experiment.faults}{_cuts(recording)}",
        must_hold=experiment.must_hold,
        predicted=experiment.predicted,
        verdict=verdict_of_run(rules),
        findings=replace(
            findings,
            rules=tuple(outcome for outcome in rules if outcome.verdict is not LabVerdict.SKIPPED),
            skipped_rules=tuple(
                outcome for outcome in rules if outcome.verdict is LabVerdict.SKIPPED
            ),
            tables=(*findings.tables, *tables),
            impact=impact,
            latency=findings.latency or tuple(measure_latency(recording.trials)),
        ),
        headline_rules=tuple(outcome.statement for outcome in headlines),
        summary=experiment.adjust_summary(summary, recording),
        caveat=" ".join(_describe_caveats(experiment, recording)),
        is_brief=experiment.is_brief,
        seed=run.seed,
        command=run.command,
        started_at=run.started_at,
        versions=run.versions,
        simulated=run.simulated,
        trials=tuple(trial.name for trial in recording.trials),
    )


def _conclude(experiment: Experiment, recording: Recording) -> Findings:
    """The experiment's findings. If a trial is incomplete, only the others' safety is judged."""
    trials = recording.trials
    short = next(filter(_why_aborted, trials), None)
    if short is not None:
        template = "Trial {trial} was aborted: {reason}."
        why = make_observation(template, trial=short.name, reason=_why_aborted(short))
    elif trials and all(_is_as_meant(trial, experiment) for trial in trials):
        return experiment.conclude(recording)
    else:
        why = make_observation("A planned fault did not occur, so the run is inconclusive.")
    safety = (outcome for trial in trials for outcome in _conclude_safety(experiment, trial))
    return collect_findings([why, *safety])


def _conclude_safety(experiment: Experiment, trial: Trial) -> list[RuleOutcome]:
    is_complete = not _why_aborted(trial) and _is_as_meant(trial, experiment)
    return experiment.conclude_safety(trial) if is_complete else []


def _excuse(outcome: RuleOutcome, busy: str) -> RuleOutcome:
    """On a busy machine, a missed deadline or prediction says nothing about the store."""
    if not busy or outcome.is_safety or outcome.verdict is not LabVerdict.FAIL:
        return outcome
    return replace(outcome, verdict=LabVerdict.INVALID, unknown=(busy,))


def _describe_caveats(experiment: Experiment, recording: Recording) -> Iterator[str]:
    """Say what the lab could not measure, and what to do if the machine was too busy."""
    trials = recording.trials
    times = (measure_recovery(trial) for trial in trials)
    if unknown := next((time for time in times if isinstance(time, Unknown)), None):
        yield f"The time to converge is not known, because {unknown.reason}."
    busy = next(filter(None, map(describe_busy_machine, trials)), "")
    if busy:
        yield f"Requests may have timed out because {busy}."
    if (share := min((trial.head.load_share for trial in trials), default=1.0)) < 1:
        yield f"To keep up, the lab sent only {share:.0%} of its usual load."
    if not recording.run.simulated and (
        busy or unknown or any(map(describe_load_deviation, trials))
    ):
        simulate = "" if find_real_requirement(experiment) else ", or add --simulated"
        yield f"For a reliable result, stop other programs and run it again{simulate}."


def _why_aborted(trial: Trial) -> str:
    return trial.head.cut_short or trial.head.lab_error


def _cuts(recording: Recording) -> str:
    """How links were cut in the trials that were run."""
    kinds = dict.fromkeys(trial.head.cut for trial in recording.trials if trial.head.cut)
    text = join_words([PAST[CutKind(kind)] for kind in kinds])
    return text and f" Traffic over cut links was {text}."


def _is_as_meant(trial: Trial, experiment: Experiment) -> bool:
    return bool(trial.head.faults) or experiment.is_fault_free(trial.name)


def _tried(experiment: Experiment, recording: Recording) -> tuple[RuleOutcome, ...]:
    """Check that each trial had faults and writes. Without them it passes and proves nothing."""
    if not recording.trials:
        return (TRIAL_HAD_FAULTS_AND_WRITES.judge(None, unknown="nothing was recorded"),)
    return tuple(_tried_in(trial, experiment) for trial in recording.trials)


def _tried_in(trial: Trial, experiment: Experiment) -> RuleOutcome:
    acked = sum(op.is_write and op.outcome is RequestOutcome.OK for op in trial.operations)
    missing = [] if _is_as_meant(trial, experiment) else ["no fault was injected"]
    missing += [] if acked else ["no write was acknowledged"]
    numbers = {"acknowledged_writes": acked, "faults": len(trial.head.faults)}
    return TRIAL_HAD_FAULTS_AND_WRITES.judge(trial, 1, numbers, unknown=missing)


def reason_to_repeat_trial(experiment: Experiment, trial: Trial) -> str:
    """Why a trial should be repeated; "" if it should not.

    It is repeated if the machine was too busy to send the planned load, or if a step failed before
    the first fault, unless a safety rule failed. An error after a fault may be an intermittent bug
    in the store, which a second attempt would hide.
    """
    reason = describe_load_deviation(trial)
    if not trial.head.cut_short and not trial.head.faults:
        reason = trial.head.lab_error or reason
    if reason:
        rules = (*experiment.rules(trial), *_conclude_safety(experiment, trial))
        if any(outcome.is_safety and outcome.verdict is LabVerdict.FAIL for outcome in rules):
            return ""
    return reason


def check_ran_to_end(trial: Trial) -> RuleOutcome:
    """Check that the trial was not cut short, as it is if a node dies or the lab's tools fail."""
    why = trial.head.cut_short
    if trial.head.lab_error and not why:
        return TRIAL_COMPLETED.judge(trial, unknown=trial.head.lab_error)
    excuse = why and health.describe_start_under_overload(trial)
    remark = why or "all planned steps completed"
    return TRIAL_COMPLETED.judge(trial, 1, holds=not why, unknown=excuse, remark=remark)


def check_load_was_sent(trial: Trial) -> RuleOutcome:
    """Check that the requests were sent on schedule. If not, the trial is INVALID."""
    numbers = {"longest_delay_s": trial.head.figures.get(LATE, 0.0)}
    count = len(trial.operations)
    repeated = trial.head.repeated
    remark = repeated and f"the trial was repeated because in the first attempt {repeated}"
    return PLANNED_LOAD_WAS_SENT.judge(
        trial, count, numbers, unknown=describe_load_deviation(trial), remark=remark
    )


def find_anomalies(recording: Recording) -> dict[str, Anomalies]:
    """The stale reads and lost writes that charts colour, by trial."""
    return {trial.name: _notes(trial) for trial in recording.trials}


def _notes(trial: Trial) -> Anomalies:
    overwritten = (
        index for lost in find_lost_updates(trial).lost_by_key.values() for index in lost
    )
    lost = lost_writes.find_lost_writes(trial).union(
        overwritten, (login.index for login in web_sessions.find_lost_logins(trial))
    )
    return Anomalies(stale=_find_stale_reads(trial), lost=lost)


def _find_stale_reads(trial: Trial) -> frozenset[int] | Unknown | None:
    """The indexes of the stale reads; None if the load has no reads that could be stale."""
    of_redis = replace(redis_clients.select_redis_keys(trial), last_reads=())
    requests = (*requests_under_load(select_plain_objects(trial)), *requests_under_load(of_redis))
    if all(request.is_write for request in requests):
        return None
    if not any(map(is_answered_read, requests)):
        return Unknown("no read succeeded")
    stale = {read.operation for read in check_reads(trial) if read.is_stale}
    stale |= {breach.read.index for breach in redis_clients.check(of_redis).breaches if breach.read}
    return frozenset(stale)


def _predictions(findings: Findings) -> Iterator[RuleOutcome]:
    """One outcome for each trial: whether all its measurements match their predictions."""
    compared = findings.checked_predictions
    for trial in dict.fromkeys(comparison.trial for comparison in compared):
        own = [comparison for comparison in compared if comparison.trial == trial]
        missed = [
            Breach(": ".join(describe_comparison(comparison)))
            for comparison in own
            if comparison.verdict is LabVerdict.FAIL
        ]
        unknown = [
            f"{describe_comparison(comparison)[0]} could not be measured"
            for comparison in own
            if comparison.verdict is LabVerdict.INVALID
        ]
        yield replace(
            MEASUREMENTS_MATCH_PREDICTIONS.judge(None, len(own), breaches=missed, unknown=unknown),
            trial=trial,
        )

"""From a recording to a judgement: the rules for every run, and the experiment's own."""

from collections.abc import Sequence
from typing import Final

import msgspec

from chaos.checkers.findings import (
    Availability,
    Findings,
    Judgement,
    Measurement,
    RuleOutcome,
    Table,
    Verdict,
    verdict_on,
)
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import LATE, Outcome, Recording, Trial
from chaos.checkers.rules import coverage, health, lost_writes, reads, redis_clients, web_sessions
from chaos.checkers.rules.last_write_wins import lost_updates
from chaos.checkers.rules.staleness import read_checks
from chaos.checkers.support.arrivals import unlike_plan
from chaos.checkers.support.messages import counted, listed, stated
from chaos.checkers.support.objects import part
from chaos.experiments.experiment import Experiment
from chaos.faults.links import PAST, CutKind
from chaos.report.notes import Notes
from chaos.report.words import number

AS_PREDICTED: Final = "measurements match the predictions"
SENT: Final = "the planned load was sent"
TO_THE_END: Final = "the trial ran to its end"
TRIED: Final = "the trial had the planned faults and acknowledged writes"


def judge(experiment: Experiment, recording: Recording) -> Judgement:
    """Check all rules, and collect what the report says."""
    short = next((trial for trial in recording.trials if trial.head.cut_short), None)
    if short is not None:
        findings = Findings(observed=f"Trial {short.name} was cut short: {short.head.cut_short}.")
    elif recording.trials and all(_is_as_meant(trial, experiment) for trial in recording.trials):
        findings = experiment.conclude(recording)
    else:
        findings = Findings(observed="A planned fault did not happen, so nothing is concluded.")
    always = tuple(
        outcome
        for trial in recording.trials
        for outcome in (
            *experiment.rules(trial),
            all_sent(trial),
            to_the_end(trial),
        )
    )
    rules = (
        *_tried(experiment, recording),
        *([coverage.check(recording.trials, experiment.meets)] if experiment.meets else []),
        *always,
        *findings.rules,
        *_predictions(findings),
    )
    run = recording.run
    return Judgement(
        experiment=experiment.name,
        title=f"{experiment.id}: {experiment.title}{' (simulated)' * run.simulated}",
        hypothesis=experiment.hypothesis,
        faults=f"{experiment.faults}{_cuts(recording)}",
        must_hold=experiment.must_hold,
        predicted=experiment.predicted,
        verdict=verdict_on(rules),
        findings=msgspec.structs.replace(
            findings, rules=rules, tables=(*findings.tables, *_of_reads(recording))
        ),
        seed=run.seed,
        command=run.command,
        started_at=run.started_at,
        versions=run.versions,
        simulated=run.simulated,
        trials=tuple(trial.name for trial in recording.trials),
    )


def _cuts(recording: Recording) -> str:
    """How links were cut in the trials that were run."""
    kinds = dict.fromkeys(trial.head.cut for trial in recording.trials if trial.head.cut)
    said = listed([PAST[CutKind(kind)] for kind in kinds])
    return said and f" What was sent over cut links was {said}."


def _of_reads(recording: Recording) -> tuple[Table, ...]:
    return tuple(filter(None, [reads.table(recording.trials)]))


def _is_as_meant(trial: Trial, experiment: Experiment) -> bool:
    return bool(trial.head.faults) or trial.name in experiment.calm_trials


def _tried(experiment: Experiment, recording: Recording) -> tuple[RuleOutcome, ...]:
    """A trial without faults or writes keeps every rule and proves nothing."""
    if not recording.trials:
        return (RuleOutcome(rule=TRIED, verdict=Verdict.INVALID, said="nothing was recorded"),)
    return tuple(_tried_in(trial, experiment) for trial in recording.trials)


def _tried_in(trial: Trial, experiment: Experiment) -> RuleOutcome:
    acked = sum(op.is_write and op.outcome is Outcome.OK for op in trial.operations)
    missing = [] if _is_as_meant(trial, experiment) else ["nothing was broken"]
    missing += [] if acked else ["no write was acknowledged"]
    found = f"{counted(acked, 'acknowledged write')} and {counted(len(trial.head.faults), 'fault')}"
    return stated(TRIED, trial, found, unknown=", and ".join(missing))


def spoiled(experiment: Experiment, trial: Trial) -> str:
    """Why a trial should be repeated: the machine was too busy, and no safety rule broke. Or ""."""
    reason = unlike_plan(trial)
    if reason:
        rules = experiment.rules(trial)
        if any(one.is_safety and one.verdict is Verdict.FAIL for one in rules):
            return ""
    return reason


def to_the_end(trial: Trial) -> RuleOutcome:
    """A trial is cut short if a node dies or the lab's tools fail."""
    why = trial.head.cut_short
    said = why or "every planned step was done"
    return stated(TO_THE_END, trial, said, holds=not why, unknown=why and health.starved(trial))


def all_sent(trial: Trial) -> RuleOutcome:
    """Whether requests were sent on schedule; load that is not sent proves nothing."""
    late_s = trial.head.figures.get(LATE, 0.0)
    said = f"all {len(trial.operations):,} requests were sent, none more than {late_s:.1f} s late"
    if trial.head.repeated:
        said += f"; the trial was repeated because in the first attempt {trial.head.repeated}"
    return stated(SENT, trial, said, unknown=unlike_plan(trial))


def notes(recording: Recording) -> dict[str, Notes]:
    """The stale reads and lost writes that charts colour, by trial."""
    return {trial.name: _notes(trial) for trial in recording.trials}


def _notes(trial: Trial) -> Notes:
    overwritten = (one for ones in lost_updates(trial).by_place.values() for one in ones)
    values = part(trial, Conflicts.SIBLINGS, Conflicts.LWW).operations
    stale = {one.operation for one in read_checks(values, trial.head.modes) if one.missed}
    of_redis = msgspec.structs.replace(redis_clients.keys_of(trial), last_reads=())
    stale |= {one.read.index for one in redis_clients.check(of_redis).breaches if one.read}
    lost = lost_writes.lost(trial).union(
        overwritten, (one.index for one in web_sessions.lost(trial))
    )
    return Notes(stale=frozenset(stale), lost=lost)


def _predictions(findings: Findings) -> list[RuleOutcome]:
    """For each trial one rule for all that was predicted."""
    figures = [f for f in findings.figures if f.tolerance is not None and f.predicted is not None]
    rows = [row for row in findings.availability if row.predicted is not None]
    trials = dict.fromkeys([*(one.trial for one in figures), *(one.trial for one in rows)])
    return [
        _as_predicted(
            trial,
            [figure for figure in figures if figure.trial == trial],
            [row for row in rows if row.trial == trial],
        )
        for trial in trials
    ]


def _as_predicted(
    trial: str, figures: Sequence[Measurement], rows: Sequence[Availability]
) -> RuleOutcome:
    missed = [
        f"{f.label}: measured {number(f.measured, f.unit)}, predicted {number(f.predicted, f.unit)}"
        for f in figures
        if not f.holds
    ]
    missed += [
        f"{row.mode}, {row.action}s on side {row.side}: {row.measured:.1f} % of {row.requests},"
        f" predicted {row.predicted:.1f} %"
        for row in rows
        if not row.holds
    ]
    count = len(figures) + len(rows)
    said = "; ".join(missed) or f"{counted(count, 'figure')} compared, none beyond its tolerance"
    verdict = Verdict.FAIL if missed else Verdict.PASS
    return RuleOutcome(rule=AS_PREDICTED, trial=trial, verdict=verdict, said=said)

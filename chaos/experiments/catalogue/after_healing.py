"""E50: stale reads end within two seconds of healing, even if hints are still pending.

A real backlog takes minutes to build. To keep the trials short, the values are large and the nodes
throttle handoff as they would under heavy load.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from chaos.checkers.findings import (
    Finding,
    HealingCurve,
    Proportion,
    RunSummary,
    SummaryTable,
    Unknown,
    make_measurements,
    make_observation,
    sum_proportions,
)
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.checkers.rules.coverage import HINT
from chaos.checkers.rules.staleness import ReadStaleness, check_reads_for_staleness, reads_in_window
from chaos.checkers.support.counters import counter_increase, hints_held
from chaos.experiments.catalogue.halves import SIDES, split_in_halves
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.impact import measure_impact
from chaos.experiments.trial.plan import TrialPlan, load_per_mode
from chaos.faults.links import preferred_cut
from chaos.faults.schedule import schedule_after_detection
from chaos.report.words import format_count
from chaos.workloads.followed_writes import FollowedWrites

PAPER: Final = "paper"
DEFAULT: Final = "default"

FRESH_AFTER_S: Final = 2.0
"""The guarantee applies from this long after the partition has healed."""

BACKLOG_S_MIN: Final = 4.0
"""How long after healing hints must still be pending. Otherwise, fresh reads prove nothing."""

_PARTITION_S: Final = 8.0
_AFTER_S: Final = 12.0
_RATE_HZ: Final = 75
_KEYS: Final = 300
"""Two of the five clients write, which uses up these keys shortly before the partition heals."""

_VALUE_BYTES: Final = 16 * 1024
"""Handoff paces one hint of this size like eight small ones."""

_THROTTLED: Final = {"foreground_p99_ms_min": 1.0, "foreground_p99_ms_max": 1.0}
"""Too many requests miss this latency target, so background work slows to its minimum rate."""

READS_ARE_FRESH: Final = Rule(
    "no read is stale after healing",
    "read",
    needs_cases=True,
    statement=f"no read is stale from {FRESH_AFTER_S:g} s after healing, although hints"
    " are pending",
)
BACKLOG_CAUSES_STALE_READS: Final = Rule(
    "without early hint delivery, the same backlog causes stale reads", "read", needs_cases=True
)


@conclude_each_trial
def check_reads_after_healing(trial: Trial) -> Iterator[Finding]:
    """Check the reads that the guarantee covers, and measure how long reads stayed stale."""
    healed_s = trial.head.event_time_s("healed") or 0.0
    reads = check_reads_for_staleness(trial.operations, trial.head.modes)
    covered = reads_in_window(reads, healed_s + FRESH_AFTER_S)
    stale_at_s = tuple(read.at_s - healed_s for read in reads if read.is_stale)
    pending = tuple(
        (sample.at_s - healed_s, hints_held(sample))
        for sample in trial.samples
        if len(sample.nodes) == len(trial.head.nodes)
    )
    backlog = next((hints for at_s, hints in pending if at_s >= BACKLOG_S_MIN), None)
    if trial.name == PAPER:
        yield _check_control(trial, covered)
    else:
        yield _check_guarantee(trial, covered, backlog, healed_s)
    yield HealingCurve(
        title=trial.head.title,
        fault_from_s=trial.head.faults[0].began.from_s - healed_s,
        fresh_from_s=FRESH_AFTER_S,
        until_s=max((read.at_s for read in reads), default=healed_s) - healed_s,
        stale_at_s=stale_at_s,
        pending_hints=pending,
    )
    last_stale_s = max([0.0, *stale_at_s])
    last_read_s = max((read.at_s for read in reads), default=healed_s) - healed_s
    left = next((hints for at_s, hints in reversed(pending) if at_s <= last_read_s), 0.0)
    # While hints are pending, such stale reads end only because the load does.
    is_cut_short = last_stale_s >= FRESH_AFTER_S and left > 0
    yield from make_measurements(
        stale_reads_after_healing=sum(read.is_stale for read in covered),
        hints_pending_during_the_check=backlog,
        until_the_last_stale_read_s=None if is_cut_short else last_stale_s,
    )
    yield make_observation(
        "With {title}, {stale_reads_after_healing} of {reads:read} were stale from {fresh_s} after"
        " healing. After {backlog_s}, {hints_pending_during_the_check:hint} remained.",
        title=trial.head.title,
        reads=len(covered),
        fresh_s=FRESH_AFTER_S,
        backlog_s=BACKLOG_S_MIN,
    )


def _check_control(trial: Trial, reads: Sequence[ReadStaleness]) -> RuleOutcome:
    """Without stale reads in this trial, fresh reads in the other one are inconclusive."""
    stale = sum(read.is_stale for read in reads)
    unknown = "" if stale else "no read was stale, so the backlog was too small for a comparison"
    return BACKLOG_CAUSES_STALE_READS.judge(trial, len(reads), {"stale": stale}, unknown=unknown)


def _check_guarantee(
    trial: Trial, reads: Sequence[ReadStaleness], backlog: float | None, healed_s: float
) -> RuleOutcome:
    stale = [read for read in reads if read.is_stale]
    breaches = [
        Breach(
            f"a read missed an acknowledged write {read.at_s - healed_s:.1f} s after healing",
            (*read.missed, read.operation),
        )
        for read in stale
    ]
    unknown = ""
    if stale:
        # A read is allowed to proceed without a holder that is late, as on an overloaded machine.
        late = counter_increase(trial, ("hint_waits_failed_total",), healed_s + FRESH_AFTER_S)
        if isinstance(late, Unknown):
            unknown = late.reason
        elif late >= len(stale):
            unknown = f"replicas stopped waiting for a hint {late:g} times; use an idle machine"
    elif backlog is None:
        unknown = "the pending hints could not be counted on every node"
    elif not backlog:
        unknown = f"all hints were delivered within {BACKLOG_S_MIN:g} s, before the check had ended"
    numbers = {"pending_hints": backlog}
    return READS_ARE_FRESH.judge(trial, len(reads), numbers, breaches=breaches, unknown=unknown)


def _separate_first_seconds(table: SummaryTable, trial: Trial) -> SummaryTable:
    """Make "after" the period that the result covers, and report its start in a sentence."""
    healed_s = trial.head.event_time_s("healed")
    whole = [row.after for row in measure_impact(trial) if row.after]
    if healed_s is None or not whole:
        return table
    impact = measure_impact(trial, after_from_s=healed_s + FRESH_AFTER_S)
    covered = [row.after for row in impact if row.after]
    rows = []
    for row, after in zip(table.rows, covered, strict=True):
        mode, side, failed, _, stale, _, *rest = row
        rows.append(
            (
                mode,
                side,
                failed,
                format_count(after.failed),
                stale,
                format_count(after.stale),
                *rest,
            )
        )
    early_failed = _subtract([part.failed for part in whole], [part.failed for part in covered])
    early_stale = _subtract([part.stale for part in whole], [part.stale for part in covered])
    periods = (
        f"{table.periods} “After” omits the first {FRESH_AFTER_S:g} s after healing, in which"
        f" {format_count(early_failed)} requests failed and {format_count(early_stale)} reads were"
        " stale."
    )
    return replace(table, rows=tuple(rows), periods=periods)


def _subtract(whole: Sequence[Proportion], part: Sequence[Proportion]) -> Proportion:
    total = sum_proportions(whole)
    omitted = sum_proportions(part)
    return Proportion(total.affected - omitted.affected, total.checked - omitted.checked)


class AfterHealing(Experiment):
    """Stale reads end when the partition ends."""

    id = "E50"
    name = "after-healing"
    displayed_title = "Stale reads end within two seconds of healing"
    hypothesis = (
        "In the Dynamo paper's design, reads stay stale after a network partition until hinted"
        " handoff has finished. If a read has its key's hints delivered first, stale reads end"
        " within two seconds."
    )
    faults = (
        "n1 and n2 are cut off from n3, n4 and n5 for about ten seconds, and store their clients'"
        " writes as hints. The links are then healed while clients keep reading, and handoff is"
        " throttled as under heavy load. The first trial disables hints_before_reads."
    )
    must_hold = (
        f"By default, no read is stale from {FRESH_AFTER_S:g} s after healing. The run is valid"
        f" only if hints are still pending after {BACKLOG_S_MIN:g} s, and the first trial has stale"
        " reads."
    )
    predicted = "In the first trial, stale reads become rarer as the hints are delivered."
    meets = (HINT,)
    expect = (check_reads_after_healing,)
    has_headline_rules = True

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        split = split_in_halves(preferred_cut(cuts))
        load = load_per_mode(
            (SLOPPY,),
            FollowedWrites,
            _RATE_HZ,
            keys=_KEYS,
            writing_side="A",
            filler_bytes=_VALUE_BYTES,
        )
        variants = (
            (PAPER, "the paper's hinted handoff", False),
            (DEFAULT, "hints delivered before reads", True),
        )
        return tuple(
            TrialPlan(
                name=name,
                title=title,
                sides=SIDES,
                load=load,
                faults=(schedule_after_detection(split, _PARTITION_S),),
                node={**_THROTTLED, "hints_before_reads": is_enabled},
                calm_s=0.5,
                after_s=_AFTER_S,
                loads_until_recovered=False,  # both trials must count the same period
                light_sampling=True,
                latency_spikes=False,
            )
            for name, title, is_enabled in variants
        )

    def adjust_summary(self, summary: RunSummary, recording: Recording) -> RunSummary:
        trials = {trial.name: trial for trial in recording.trials}
        tables = (_separate_first_seconds(table, trials[table.trial]) for table in summary.tables)
        return replace(summary, tables=tuple(tables))

"""E49: the CAP trade-off in one short trial. This is the recommended first experiment.

A quorum counts a key's replicas, not the cluster's nodes, so strict requests fail on both sides.
Each placement has its true share of the keys and requests (`workloads/placements.py`), which lets
a short run be compared with the ring's prediction.

Clients take turns to read and then overwrite a key. Without the partition, no update is lost and no
conditional write is rejected, so the table shows only what the partition costs.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from chaos.checkers.findings import (
    ClientImpact,
    Finding,
    Observation,
    Proportion,
    sum_proportions,
)
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import (
    CONSISTENT,
    DEFAULT_BUCKET,
    SLOPPY_LWW,
    STRICT,
    Conflicts,
    ConsistencyMode,
    N,
)
from chaos.checkers.recordings.recording import KeyPlacement, Trial
from chaos.checkers.recordings.transfers import keys_of
from chaos.checkers.recordings.windows import Window, fault_window
from chaos.checkers.rules.coverage import HINT, UNMET
from chaos.checkers.support.messages import join_words
from chaos.checkers.support.objects import placements_by_key
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.impact import measure_impact
from chaos.experiments.trial.plan import MAJORITY, MINORITY, NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind, preferred_cut
from chaos.faults.schedule import schedule_after_detection
from chaos.report.words import format_count, format_share
from chaos.workloads.serial_updates import ProportionalUpdates
from dynamo.core.quorums.quorum import majority
from dynamo.core.reports.wording import pluralize

SIDES: Final = {MINORITY: NODES[:2], MAJORITY: NODES[2:]}

QUORUM: Final = majority(N)
"""The primaries that a strict or consistent request needs."""

MINORITY_FAILS: Final = Rule(
    "no strict or consistent request succeeds on the minority side",
    "request",
    needs_cases=True,
    statement="no strict or consistent request succeeds without most of its keys' primaries",
)

_MODES: Final = (
    DEFAULT_BUCKET.with_title("sloppy (default bucket)"),
    STRICT.with_title("strict, with siblings"),
    CONSISTENT.with_title("consistent (linearizable)"),
    SLOPPY_LWW.with_title("sloppy, last write wins"),
)

_KEYS: Final = 20
"""Enough to match the ring's proportions, and to leave keys idle while requests time out."""
_RATE_HZ: Final = 8
"""Updates per second in each mode. An update is a read and a write."""
_PARTITION_S: Final = 9
_AFTER_S: Final = 4


def _sloppy_modes(trial: Trial) -> dict[str, Conflicts]:
    """The conflict resolution of each sloppy mode, by its name."""
    return {mode.name: mode.conflicts for mode in trial.head.modes if mode.sloppy}


def _count_primaries(trial: Trial, side: str, placement: KeyPlacement) -> int:
    return len(set(trial.head.sides[side]).intersection(placement.primaries))


def count_unavailable_keys(trial: Trial, mode: str, side: str, primaries: int) -> Proportion:
    """How many of a mode's keys have fewer than this many primaries on a side."""
    buckets = {request.bucket for request in trial.operations if request.mode == mode}
    placements = [placement for placement in trial.head.placements if placement.bucket in buckets]
    lacking = sum(_count_primaries(trial, side, placement) < primaries for placement in placements)
    return Proportion(lacking, len(placements))


def check_minority_fails(trial: Trial) -> RuleOutcome:
    """Check the requests that lacked a majority of a key's primaries from beginning to end."""
    partition = fault_window(trial) or Window(0, 0)
    sloppy = _sloppy_modes(trial)
    placements = placements_by_key(trial)
    requests = [
        request
        for request in partition.select(trial)
        if request.mode not in sloppy
        and partition.contains(request.returned_s)
        and any(
            _count_primaries(trial, request.side, placements[request.bucket, key]) < QUORUM
            for key in keys_of(request)
        )
    ]
    breaches = [
        Breach(f"{request.label} succeeded without a majority of the primaries", (request.index,))
        for request in requests
        if request.is_answered
    ]
    # If a probe failed, traffic may have crossed a cut link, and a violation proves nothing.
    rule = MINORITY_FAILS._replace(is_safety=all(probe.passed for probe in trial.head.probes))
    return rule.judge(trial, len(requests), breaches=breaches)


@conclude_each_trial
def _conclude(trial: Trial) -> Iterator[Finding]:
    rows = list(measure_impact(trial))
    sloppy = _sloppy_modes(trial)
    yield Observation(_describe_sloppy([row for row in rows if row.mode in sloppy]))
    yield Observation(_describe_strict(trial, [row for row in rows if row.mode not in sloppy]))
    if losses := _describe_losses(trial, rows):
        yield Observation(losses)


def _describe_sloppy(rows: Sequence[ClientImpact]) -> str:
    failed = sum_proportions(row.during.failed for row in rows)
    stale = sum_proportions(row.during.stale for row in rows)
    if not stale.checked:
        return "No sloppy read succeeded during the partition."
    if failed.affected:
        availability = f"failed {format_count(failed)} requests, and"
    else:
        conjunction = "but" if stale.affected else "and"
        availability = f"served all {failed.checked} requests, {conjunction}"
    return f"Sloppy quorums {availability} {format_count(stale)} reads were stale."


def _describe_losses(trial: Trial, rows: Sequence[ClientImpact]) -> str:
    sloppy = _sloppy_modes(trial)
    latest, default = (
        sum_proportions(row.lost for row in rows if sloppy.get(row.mode) is conflicts)
        for conflicts in (Conflicts.LWW, Conflicts.SIBLINGS)
    )
    if not (latest.checked and default.checked):
        return ""
    keeper = "the default bucket" if any(mode.untyped for mode in trial.head.modes) else "siblings"
    return (
        f"Last write wins lost {pluralize(latest.affected, 'acknowledged write')}; {keeper}"
        f" lost {default.affected or 'none'}."
    )


def _describe_strict(trial: Trial, rows: Sequence[ClientImpact]) -> str:
    subject = "Strict and consistent buckets"
    if served := len(check_minority_fails(trial).breaches):
        return (
            f"{subject} need most of a key's primaries, but {pluralize(served, 'request')}"
            " succeeded without them."
        )
    stale = sum_proportions(row.during.stale for row in rows)
    measured = []
    predicted = []
    for side in (MAJORITY, MINORITY):
        failed = sum_proportions(row.during.failed for row in rows if row.side == side)
        if not (failed.checked and stale.checked):
            return f"{subject} completed too few requests for a comparison."
        measured.append(f"{format_share(failed)} on the {side} side")
        keys = count_unavailable_keys(trial, rows[0].mode, side, QUORUM)
        predicted.append(f"{keys.fraction:.0%} ({format_count(keys)} keys)")
    reads = "had no stale reads, but"
    if stale.affected:
        reads = f"wrongly returned {format_count(stale)} stale reads, and"
    return (
        f"{subject} {reads} failed {join_words(measured)}. The ring predicts"
        f" {join_words(predicted)}."
    )


class CapTradeOff(Experiment):
    """What a partition costs each quorum setting."""

    id = "E49"
    name = "cap"
    displayed_title = "What a partition costs each quorum setting"
    hypothesis = (
        "During a network partition, sloppy quorums stay available on both sides but return stale"
        " reads, and last write wins loses updates that the default bucket keeps as siblings."
        " Strict quorums and consistent buckets return no stale reads, but fail on the side with a"
        " minority of the key's replicas."
    )
    faults = (
        "n1 and n2 are cut off from n3, n4 and n5. Each placement of a key's replicas has the same"
        " share of the load as of the ring."
    )
    must_hold = (
        "Only last write wins may lose an acknowledged write. Strict and consistent requests"
        " never return stale data, and never succeed with a minority of their key's primaries."
    )
    predicted = (
        "Sloppy requests succeed on both sides, and strict requests on the side with two of their"
        " key's three primaries."
    )
    meets = (HINT, UNMET)
    safety = (check_minority_fails,)
    expect = (_conclude, check_predicted_availability)
    is_brief = True

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (plan_partition(_MODES, cuts, seed),)


def plan_partition(
    modes: Sequence[ConsistencyMode],
    cuts: Sequence[str],
    seed: int,
) -> TrialPlan:
    """The trial that sends the same updates in each mode while the network is partitioned."""
    cut = preferred_cut(cuts)
    split = Fault.of("split", *SIDES.values(), how=cut)
    loads = load_per_mode(
        modes, ProportionalUpdates, _RATE_HZ, keys=_KEYS, minority=SIDES[MINORITY]
    )
    return TrialPlan(
        name="partition",
        title=f"links {PAST[CutKind(cut)]}",
        sides=SIDES,
        load=[replace(load, seed=str(seed)) for load in loads],
        faults=(schedule_after_detection(split, _PARTITION_S),),
        after_s=_AFTER_S,
        light_sampling=True,
        busy_load_share=0.25,
    )

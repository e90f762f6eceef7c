"""E49: the CAP trade-off in one short trial. This is the recommended first experiment.

A quorum counts a key's replicas, not the cluster's nodes. The load uses only keys with exactly one
primary on the smaller side, so that "minority" is true of every request there. `half-split`
measures keys with any placement.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from chaos.checkers.findings import ClientImpact, Finding, Observation, sum_proportions
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import CONSISTENT, SLOPPY, STRICT
from chaos.checkers.recordings.recording import Placement, Trial
from chaos.checkers.recordings.windows import Window, fault_window
from chaos.checkers.rules.coverage import HINT, UNMET
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.impact import measure_impact
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind, preferred_cut
from chaos.faults.schedule import schedule_after_detection
from chaos.report.words import format_count
from chaos.workloads.registers import Registers

MINORITY: Final = "minority"
MAJORITY: Final = "majority"
SIDES: Final = {MINORITY: NODES[:2], MAJORITY: NODES[2:]}

MINORITY_FAILS: Final = Rule(
    "no strict or consistent request succeeds on the minority side", "request", needs_cases=True
)

_CANDIDATE_KEYS: Final = 30
_KEYS: Final = 8
_RATE_HZ: Final = 20
_PARTITION_S: Final = 10
_AFTER_S: Final = 4


class _DividedRegisters(Registers):
    """Registers with one primary on the minority side, and two on the majority side."""

    def set_placements(self, placements: Mapping[tuple[str, str], Placement]) -> None:
        minority = set(SIDES[MINORITY])
        divided = [
            key
            for key in self.keys
            if len(minority.intersection(placements[self.bucket, key].primaries)) == 1
        ]
        self.keys = tuple(divided[:_KEYS])


def check_minority_fails(trial: Trial) -> RuleOutcome:
    """Check the minority side's requests that both began and ended within the partition."""
    partition = fault_window(trial) or Window(0, 0)
    requests = [
        request
        for request in partition.select(trial)
        if request.side == MINORITY
        and request.mode != SLOPPY.name
        and partition.contains(request.returned_s)
    ]
    breaches = [
        Breach(f"{request.label} succeeded with only one reachable primary", (request.index,))
        for request in requests
        if request.is_answered
    ]
    # If a probe failed, traffic may have crossed a cut link, and a violation proves nothing.
    rule = MINORITY_FAILS._replace(is_safety=all(probe.passed for probe in trial.head.probes))
    return rule.judge(trial, len(requests), breaches=breaches)


@conclude_each_trial
def _conclude(trial: Trial) -> Iterator[Finding]:
    rows = list(measure_impact(trial))
    yield Observation(_describe_sloppy([row for row in rows if row.mode == SLOPPY.name]))
    yield Observation(_describe_strict([row for row in rows if row.mode != SLOPPY.name]))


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
    return (
        f"During the partition, sloppy quorums {availability} {format_count(stale)} reads were"
        " stale."
    )


def _describe_strict(rows: Sequence[ClientImpact]) -> str:
    subject = "Strict quorums and the consistent bucket"
    minority = sum_proportions(row.during.failed for row in rows if row.side == MINORITY)
    majority = sum_proportions(row.during.failed for row in rows if row.side == MAJORITY)
    stale = sum_proportions(row.during.stale for row in rows)
    if served := minority.checked - minority.affected:
        return (
            f"{subject} must fail on the minority side, but {served}/{minority.checked} requests"
            " succeeded there."
        )
    if not (minority.checked and stale.checked):
        return f"{subject} completed too few requests for a comparison."
    failures = f"{format_count(minority)} requests failed on the minority side"
    if majority.affected:
        failures += f" and {format_count(majority)} on the majority side"
    if stale.affected:
        return f"{subject} wrongly returned {format_count(stale)} stale reads, and {failures}."
    return f"{subject} had no stale reads, but {failures}."


class CapTradeOff(Experiment):
    """A partition, for keys with one minority replica."""

    id = "E49"
    name = "cap"
    hypothesis = (
        "During a network partition, sloppy quorums stay available on both sides but return stale"
        " reads. Strict quorums and consistent buckets return no stale reads, but fail on the side"
        " with a minority of the key's replicas."
    )
    faults = (
        "n1 and n2 are cut off from n3, n4 and n5. The load uses only keys with exactly one replica"
        " on n1 or n2; with arbitrary keys, some strict requests fail on each side."
    )
    must_hold = (
        "No acknowledged write is lost. Strict and consistent requests never return stale data,"
        " and never succeed on the minority side."
    )
    predicted = "Sloppy requests succeed on both sides, and strict requests on the majority side."
    meets = (HINT, UNMET)
    safety = (check_minority_fails,)
    expect = (_conclude, check_predicted_availability)
    is_brief = True

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        cut = preferred_cut(cuts)
        split = Fault.of("split", *SIDES.values(), how=cut)
        modes = (SLOPPY, STRICT, CONSISTENT)
        plan = TrialPlan(
            name="partition",
            title=f"links {PAST[CutKind(cut)]}",
            sides=SIDES,
            load=load_per_mode(modes, _DividedRegisters, _RATE_HZ, keys=_CANDIDATE_KEYS),
            faults=(schedule_after_detection(split, _PARTITION_S),),
            after_s=_AFTER_S,
        )
        return (plan,)

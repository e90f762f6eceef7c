"""E6: last write wins loses concurrent additions to a set, and siblings keep them."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import (
    Finding,
    Proportion,
    ReportTable,
    RequestDiagram,
    make_observation,
)
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY_ONE, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.recordings.windows import fault_free_window, fault_window, requests_in
from chaos.experiments.catalogue.halves import RACING_ADDS, RACING_ADDS_NOTE, SIDES, plan_half_split
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements import additions
from chaos.experiments.trial.plan import ClientPlan, LoadSpec, TrialPlan
from chaos.faults.links import preferred_cut
from chaos.workloads.elements import SetOutcome, find_element_changes, outcome_of_set
from chaos.workloads.set_add import SetAdd

CALM_S: Final = 3.0
CUT_S: Final = 4.0
RATE_HZ: Final = 25.0
"""Additions per second to each set, across all five clients."""

LWW_LOSES_ADDITIONS: Final = Rule(
    "last write wins loses acknowledged additions",
    "set",
    statement="with sloppy quorums, last write wins loses acknowledged additions",
)


class SetVariant(NamedTuple):
    """A mode in which clients add to a set, and whether they hold a lock that no split affects."""

    mode: ConsistencyMode
    is_locked: bool = False

    @property
    def name(self) -> str:
        mode = additions.describe_mode(self.mode)
        return f"{mode}, with a perfect lock" if self.is_locked else mode

    @property
    def quorum(self) -> str:
        """The variant's label without its conflict resolution, e.g. `sloppy 3/2/2`."""
        return self.name.partition(", ")[2].replace(", with", " and")

    @property
    def load_spec(self) -> LoadSpec:
        workload = _locked if self.is_locked else SetAdd
        return LoadSpec(workload=workload, mode=self.mode, rate_hz=RATE_HZ, at_random=True)

    @property
    def bucket_and_key(self) -> tuple[str, str]:
        """Bucket and key of its set."""
        [(_, *place)] = self.load_spec.make_workload().object_keys()
        return place[0], place[1]

    def operations(self, trial: Trial) -> list[Operation]:
        """The requests for its set."""
        place = self.bucket_and_key
        return [op for op in trial.operations if op.bucket_and_key == place]

    def outcome(self, trial: Trial) -> SetOutcome:
        """Which additions to this variant's set were acknowledged, and which were lost."""
        return outcome_of_set(
            self.operations(trial),
            additions.final_values(trial, self.bucket_and_key, self.mode.conflicts),
        )


def _locked(mode: ConsistencyMode) -> SetAdd:
    return SetAdd(mode, lock=asyncio.Lock(), name="set-add-locked")


SLOPPY: Final = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW)
STRICT: Final = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.LWW)

VARIANTS: Final = (
    SetVariant(SLOPPY),
    SetVariant(SLOPPY, is_locked=True),
    SetVariant(STRICT),
    SetVariant(STRICT, is_locked=True),
    SetVariant(SLOPPY_ONE),
    SetVariant(ConsistencyMode(r=2, w=2, sloppy=True)),
)

Found = Mapping[SetVariant, SetOutcome]


@conclude_each_trial
def measure_lost_additions(trial: Trial) -> Iterator[Finding]:
    """The additions that each variant lost, and why."""
    found = {variant: variant.outcome(trial) for variant in VARIANTS}
    kept = additions.check_no_addition_lost(
        trial, list(_untried(trial, _with(found, Conflicts.SIBLINGS)))
    )
    yield from (kept, _lost(trial, found), *_lanes(trial, found), _table(trial, found))
    for variant, outcome in found.items():
        yield additions.make_loss_measurement(
            "additions_lost_percent", variant.name, variant.mode, outcome.lost_percent
        )
    yield make_observation(
        "With siblings, {lost} of {added:acknowledged addition} were lost. With last write wins,"
        " the losses were {losses:with}.",
        losses={
            variant.quorum: Proportion(len(outcome.lost), len(outcome.acknowledged))
            for variant, outcome in _with(found, Conflicts.LWW).items()
        },
        added=kept.checked,
        lost=len(kept.breaches),
        lost_percent={
            v.quorum: outcome.lost_percent for v, outcome in _with(found, Conflicts.LWW).items()
        },
    )


class SiblingsOrClocks(Experiment):
    """Lost updates with last write wins, compared with siblings.

    The protocol is that of Kyle Kingsbury's "Call me maybe: Riak" (2013).
    """

    id = "E6"
    name = "siblings-or-clocks"
    footnote = RACING_ADDS_NOTE
    hypothesis = (
        "Last write wins loses acknowledged additions to a set during a network partition and"
        " whenever two clients race, even with synchronized clocks. A perfect lock prevents the"
        " races, but not the losses caused by the partition. If concurrent sets are kept as"
        " siblings and merged by readers, nothing is lost."
    )
    faults = (
        "Five clients, one per node, add elements to the same set using read-modify-write."
        " Partway through, n1 n2 are partitioned from n3 n4 n5."
    )
    must_hold = "With siblings, the final set contains every acknowledged addition."
    predicted = (
        "With siblings, nothing is lost and both sides stay available. Last write wins with a"
        " sloppy quorum loses one side's additions, as well as additions that raced. With a"
        " strict quorum, requests on the side with fewer of the set's primaries fail instead;"
        " races remain unless a lock prevents them."
    )
    expect = (measure_lost_additions,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        clients = [
            ClientPlan(name=f"c{node[1:]}", side=side, nodes=(node,))
            for side, nodes in SIDES.items()
            for node in nodes
        ]
        load = [*(variant.load_spec for variant in VARIANTS), RACING_ADDS]
        cut = preferred_cut(cuts)
        return (plan_half_split(cut, load, CUT_S, clients=clients, calm_s=CALM_S, after_s=CALM_S),)


def _with(found: Found, conflicts: Conflicts) -> Found:
    return {
        variant: outcome
        for variant, outcome in found.items()
        if variant.mode.conflicts is conflicts
    }


def _lost(trial: Trial, found: Found) -> RuleOutcome:
    """Check that last-write-wins lost additions with sloppy quorums. Strict ones may lose none."""
    sloppy = {v: outcome for v, outcome in _with(found, Conflicts.LWW).items() if v.mode.sloppy}
    numbers = {
        f"{variant.quorum}, lost_percent": outcome.lost_percent
        for variant, outcome in sloppy.items()
    }
    holds = all(outcome.lost for outcome in sloppy.values())
    unknown = _untried(trial, sloppy)
    return LWW_LOSES_ADDITIONS.judge(trial, len(sloppy), numbers, holds=holds, unknown=unknown)


def _untried(trial: Trial, found: Iterable[SetVariant]) -> Iterator[str]:
    """Describe each variant for which one side had no acknowledged addition during the split."""
    for variant in found:
        sides = {
            op.side
            for op in requests_in(trial, fault_window(trial))
            if op.bucket_and_key == variant.bucket_and_key
            and op.is_write
            and op.outcome is RequestOutcome.OK
        }
        if missing := sorted(set(trial.head.sides) - sides):
            yield (
                f"{variant.name}: nothing was added on side {' or '.join(missing)} of the partition"
            )


def _table(trial: Trial, found: Found) -> ReportTable:
    return ReportTable(
        "Outcome of the additions",
        "A client reads the set and writes it back with one more element. If two clients do so"
        " concurrently, or on different sides of a partition, only the set with the later"
        " timestamp is kept. A race loses one element, and a partition loses all of one side's"
        " additions. The lock prevents races and, unlike a real lock, works across the partition."
        " Found: present in the final set although not acknowledged.",
        [
            {
                "set": variant.name,
                "tried": len(reads),
                "acknowledged": len(outcome.acknowledged),
                "lost": len(outcome.lost),
                "found": len(outcome.present_unacknowledged),
                "siblings_at_most": max((len(read.shown or ()) for read in reads), default=0),
            }
            for variant, outcome in found.items()
            for reads in [[op for op in variant.operations(trial) if not op.is_write]]
        ],
    )


def _lanes(trial: Trial, found: Found) -> Iterator[RequestDiagram]:
    """Draw two lost additions: one lost to the split despite the lock, one to an earlier race."""
    raced, locked, *_ = VARIANTS
    for variant, how, window in (
        (locked, "in the partition", fault_window(trial)),
        (raced, "in a race", fault_free_window(trial)),
    ):
        for lost, kept in _forks(variant.operations(trial), found[variant]):
            if window and window.contains(lost.returned_s):
                shown = {lost.based_on, lost.index, kept.based_on, kept.index}
                yield RequestDiagram(
                    trial=trial.name,
                    title=f"{variant.name}: how an element was lost {how}",
                    description=(
                        f"{lost.client} on side {lost.side} and {kept.client} on side {kept.side}"
                        f" read the same set, and each added an element. #{lost.index} was"
                        f" acknowledged at {lost.returned_s:.3f} s. Its element was lost because"
                        f" #{kept.index}, or a write based on it, had the latest timestamp."
                    ),
                    operations=tuple(sorted(index for index in shown if index is not None)),
                    highlight=(lost.index, kept.index),
                )
                break


def _forks(own: Sequence[Operation], outcome: SetOutcome) -> Iterator[tuple[Operation, Operation]]:
    """Pairs of a lost addition and a surviving one whose clients had read the same set."""
    read: dict[int | None, object] = {op.index: op.shown for op in own}
    writes = {change.write.index: change for change in find_element_changes(own)}
    kept = {
        read.get(w.write.based_on): w.write for w in writes.values() if w.added & outcome.survivors
    }
    for loss in outcome.losses:
        lost = writes[loss.write].write
        if rival := kept.get(read.get(lost.based_on)):
            yield lost, rival

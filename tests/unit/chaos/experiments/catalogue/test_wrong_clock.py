"""The clock skew experiment (E9): skew affects last-write-wins but not siblings."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.experiments.catalogue.wrong_clock import (
    FAR,
    LAST,
    NEAR,
    SEEN,
    SIBLINGS,
    SKEWED_NODE_IS_NOT_SUSPECTED,
    SLOW,
    SLOW_CLOCK_WRITE_SUPERSEDES,
    WrongClock,
)
from chaos.experiments.measurements.additions import NO_ADDITION_IS_LOST
from tests.unit.chaos.checkers.histories import fault, marks, sample
from tests.unit.chaos.experiments.findings import looked, observed, rule
from tests.unit.chaos.experiments.recordings import recording
from tests.unit.chaos.experiments.sets import Client, Kept, Sets

CLIENTS = {SLOW: Client("A", "n1"), NEAR: Client("A", "n2"), FAR: Client("B", "n3")}
SET = Kept(SIBLINGS, "siblings")
WELL = (sample(2.0), sample(5.0))


def make_sets() -> Sets:
    """All that is as it should be: a set with siblings to which both sides add."""
    sets = Sets(
        modes=(LAST, SIBLINGS, SEEN),
        clients=CLIENTS,
        faults=(fault("clock", 1.0, 30.0, "n1"), fault("cut", 10.0, 20.0, "n1>n3")),
        samples=WELL,
        head={"marks": marks(settled=2.0, healed=30.0)},
    )
    first = sets.adds(SET, FAR, 3, "1")
    sets.ends(SET, sets.adds(SET, SLOW, 11, "1 2", first), sets.adds(SET, FAR, 12, "1 3", first))
    return sets


def turns(sets: Sets, first: str, last: str, *, key: str, last_stays: bool) -> None:
    """One key that is written by one client and later by another, across the split."""
    of = Kept(LAST, "last", key)
    start = sets.adds(of, FAR, 3, "1")
    one = sets.adds(of, first, 12, "1 2", start)
    other = sets.adds(of, last, 14, "1 3", start)
    sets.ends(of, *((other, one) if last_stays else (one, other)))


def connected(sets: Sets, *, last_stays: bool) -> None:
    """A key that the slow node replaces, having seen it."""
    of = Kept(SEEN, "seen")
    one = sets.adds(of, FAR, 4, "1")
    other = sets.adds(of, SLOW, 5, "1 2", one)
    sets.ends(of, other if last_stays else one)


def findings_for(sets: Sets) -> Findings:
    return WrongClock().conclude(recording(sets.trial()))


def as_predicted(sets: Sets) -> dict[str, bool]:
    return {figure.group: figure.is_as_predicted for figure in findings_for(sets).measurements}


def test_write_with_slow_clock_loses_only_to_writes_its_node_has_not_seen() -> None:
    sets = make_sets()
    connected(sets, last_stays=True)
    turns(sets, FAR, SLOW, key="k1", last_stays=False)
    turns(sets, FAR, NEAR, key="k2", last_stays=True)
    turns(sets, SLOW, FAR, key="k3", last_stays=True)
    findings = findings_for(sets)
    assert all(outcome.verdict is LabVerdict.PASS for outcome in findings.rules)
    assert all(as_predicted(sets).values())
    assert observed(findings, "stayed", "keys")[:2] == [(1, 1), (0, 1)]
    assert observed(findings, "lost", "added") == [(0, 3)]


def test_skew_without_effect_violates_prediction() -> None:
    sets = make_sets()
    connected(sets, last_stays=True)
    turns(sets, FAR, SLOW, key="k1", last_stays=True)
    turns(sets, FAR, NEAR, key="k2", last_stays=False)
    assert as_predicted(sets) == {
        "connected, through n1 (slow)": True,
        "across the split, through n1 (slow)": False,
        "across the split, through n2 (right clock)": False,
        "across the split, through n3 n4 n5": False,
    }


@pytest.mark.violates("wrong_clock.SLOW_CLOCK_WRITE_SUPERSEDES")
def test_losing_to_a_value_the_coordinator_already_saw_is_violation() -> None:
    sets = make_sets()
    connected(sets, last_stays=False)
    outcome = rule(findings_for(sets), SLOW_CLOCK_WRITE_SUPERSEDES)
    assert outcome.verdict is LabVerdict.FAIL
    assert len(outcome.evidence) == 2


def test_trial_without_overwrite_through_skewed_node_is_invalid() -> None:
    assert (
        rule(findings_for(make_sets()), SLOW_CLOCK_WRITE_SUPERSEDES).verdict is LabVerdict.INVALID
    )


def test_addition_lost_with_siblings_fails() -> None:
    sets = make_sets()
    assert rule(findings_for(sets), NO_ADDITION_IS_LOST).verdict is LabVerdict.PASS
    sets.states.clear()
    sets.ends(SET, sets.operations[-1])
    assert rule(findings_for(sets), NO_ADDITION_IS_LOST).verdict is LabVerdict.FAIL


@pytest.mark.violates("wrong_clock.SKEWED_NODE_IS_NOT_SUSPECTED")
def test_node_suspected_for_clock_skew_fails() -> None:
    sets = make_sets()
    sets.samples = (*WELL, looked(6.0, n4={"up": 4.0}))
    outcome = rule(findings_for(sets), SKEWED_NODE_IS_NOT_SUSPECTED)
    assert outcome.verdict is LabVerdict.FAIL
    assert [one.node for one in outcome.breaches] == ["n4"]


def test_suspicion_during_restart_or_cut_is_allowed() -> None:
    sets = make_sets()
    sets.samples = (looked(1.5, n4={"up": 4.0}), *WELL, looked(12.0, n4={"up": 3.0}))
    assert rule(findings_for(sets), SKEWED_NODE_IS_NOT_SUSPECTED).verdict is LabVerdict.PASS
    sets.samples = ()
    assert rule(findings_for(sets), SKEWED_NODE_IS_NOT_SUSPECTED).verdict is LabVerdict.INVALID


def test_write_lost_to_earlier_write_has_request_diagram() -> None:
    sets = make_sets()
    turns(sets, FAR, SLOW, key="k1", last_stays=False)
    [lanes] = findings_for(sets).lanes
    assert "slow wrote #11 through n1 on side A, 2.0 s later" in lanes.description
    assert set(lanes.highlight) < set(lanes.operations)


def test_concurrent_writes_are_not_counted() -> None:
    sets = make_sets()
    of = Kept(LAST, "last", "k1")
    one, other = sets.read(of, FAR, 12.0), sets.read(of, SLOW, 12.0)
    first = sets.write(of, FAR, 12.02, "1", after=one)
    sets.ends(of, first, sets.write(of, SLOW, 12.025, "2", after=other))
    assert observed(findings_for(sets), "stayed", "keys")[1] == (0, 0)

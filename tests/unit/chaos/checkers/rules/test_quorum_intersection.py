"""Where quorums of readers and writers have a node in common, nothing acknowledged is missed."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import ClusterSample
from chaos.checkers.rules import quorum_intersection
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.checkers.histories import LWW, SIBLINGS, Told, fault


def stale(mode=SIBLINGS, **head):
    """A write of something that replaces another, and a read that shows the other."""
    told = Told(mode=mode, head={"modes": (mode,), **head})
    old = told.write("old", by="w", at=(0.1, 0.2))
    told.write("new", by="w", at=(2.0, 2.1), after=old)
    told.read(old, by="r", at=(2.2, 2.3))
    return told.trial()


@pytest.mark.parametrize("mode", [SIBLINGS, LWW])
def test_a_stale_read_breaks_safety_in_every_run(mode):
    [outcome] = [
        one
        for one in check_standard_rules(stale(mode))
        if one.rule == quorum_intersection.RULE.name
    ]
    assert outcome.verdict is Verdict.FAIL
    assert outcome.is_safety
    assert outcome.evidence == (1, 2)


@pytest.mark.parametrize(
    "mode",
    [
        ConsistencyMode(r=2, w=2, sloppy=True),
        ConsistencyMode(r=1, w=2, sloppy=False),
        ConsistencyMode(r=1, w=1, sloppy=False, conflicts=Conflicts.LWW),
    ],
)
def test_quorums_that_need_not_overlap_promise_nothing(mode):
    assert quorum_intersection.RULE.name not in {
        one.rule for one in check_standard_rules(stale(mode))
    }


def test_who_read_before_the_write_was_acknowledged_missed_nothing():
    told = Told(head={"modes": (SIBLINGS,)})
    old = told.write("old", at=(0.1, 0.2))
    told.write("new", at=(2.0, 2.1), after=old)
    told.read(old, by="r", at=(2.05, 2.3))
    assert quorum_intersection.check(told.trial()).verdict is Verdict.PASS


def test_a_disk_that_is_lost_takes_copies_with_it():
    assert (
        quorum_intersection.check(stale(faults=(fault("wipe", 1.0, 1.0, "n1"),))).verdict
        is Verdict.PASS
    )
    later = stale(faults=(fault("wipe", 9.0, 9.0, "n1"),))
    assert quorum_intersection.check(later).verdict is Verdict.FAIL


def test_a_machine_that_never_returns_excuses_nothing():
    trial = stale(faults=(fault("wipe", 1.0, 1.0, "n1"),))
    last = ClusterSample(at_s=9.0, nodes={}, states={"n1": "stopped"})
    assert quorum_intersection.check(replace(trial, samples=(last,))).verdict is Verdict.FAIL


def test_where_clocks_decide_a_wrong_one_may_decide_wrongly():
    wrong = (fault("clock", 0.0, 9.0, "n1"),)
    assert quorum_intersection.check(stale(LWW, faults=wrong)).verdict is Verdict.PASS
    assert quorum_intersection.check(stale(SIBLINGS, faults=wrong)).verdict is Verdict.FAIL

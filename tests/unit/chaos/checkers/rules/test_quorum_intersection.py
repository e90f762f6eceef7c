"""With overlapping read and write quorums, reads must not miss acknowledged writes."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import ClusterSample
from chaos.checkers.rules import quorum_intersection
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.checkers.histories import LWW, SIBLINGS, HistoryBuilder, fault


def stale(mode=SIBLINGS, **head):
    """A write of something that replaces another, and a read that shows the other."""
    history = HistoryBuilder(mode=mode, head={"modes": (mode,), **head})
    old = history.write("old", by="w", at=(0.1, 0.2))
    history.write("new", by="w", at=(2.0, 2.1), after=old)
    history.read(old, by="r", at=(2.2, 2.3))
    return history.trial()


@pytest.mark.parametrize("mode", [SIBLINGS, LWW])
@pytest.mark.violates("quorum_intersection.RULE")
def test_stale_read_is_safety_violation(mode):
    [outcome] = [
        one
        for one in check_standard_rules(stale(mode))
        if one.rule == quorum_intersection.RULE.name
    ]
    assert outcome.verdict is LabVerdict.FAIL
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
def test_rule_is_skipped_for_non_overlapping_quorums(mode):
    assert quorum_intersection.RULE.name not in {
        one.rule for one in check_standard_rules(stale(mode))
    }


def test_read_concurrent_with_write_is_not_stale():
    history = HistoryBuilder(head={"modes": (SIBLINGS,)})
    old = history.write("old", at=(0.1, 0.2))
    history.write("new", at=(2.0, 2.1), after=old)
    history.read(old, by="r", at=(2.05, 2.3))
    assert quorum_intersection.check(history.trial()).verdict is LabVerdict.PASS


def test_stale_read_is_allowed_only_after_disk_loss():
    assert (
        quorum_intersection.check(stale(faults=(fault("wipe", 1.0, 1.0, "n1"),))).verdict
        is LabVerdict.SKIPPED
    )
    later = stale(faults=(fault("wipe", 9.0, 9.0, "n1"),))
    assert quorum_intersection.check(later).verdict is LabVerdict.FAIL


def test_stale_read_fails_if_wiped_node_never_returns():
    trial = stale(faults=(fault("wipe", 1.0, 1.0, "n1"),))
    last = ClusterSample(at_s=9.0, nodes={}, states={"n1": "stopped"})
    assert quorum_intersection.check(replace(trial, samples=(last,))).verdict is LabVerdict.FAIL


def test_clock_skew_allows_stale_reads_only_for_lww():
    wrong = (fault("clock", 0.0, 9.0, "n1"),)
    assert quorum_intersection.check(stale(LWW, faults=wrong)).verdict is LabVerdict.SKIPPED
    assert quorum_intersection.check(stale(SIBLINGS, faults=wrong)).verdict is LabVerdict.FAIL

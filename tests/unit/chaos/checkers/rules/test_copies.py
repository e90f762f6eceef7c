"""The number of copies of a key after a write and during a rebalance."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import KeyHolders
from chaos.checkers.rules.copies import REBALANCING_KEEPS_REPLICAS, WRITES_ARE_ON_W_NODES
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault, marks


def count(at_s, *holders, **others):
    return KeyHolders(bucket="b", key="k", from_s=at_s, until_s=at_s, holders=holders, **others)


def judged(rule, *counts, faults=()):
    """A write with W=2 at 1 s, and a move from 5 s on."""
    history = HistoryBuilder(head={"faults": faults, "marks": marks(ordered=5.0)})
    history.ends(history.write("x"))
    return next(
        one
        for one in check_standard_rules(replace(history.trial(), copies=counts))
        if one.rule == rule.name
    )


@pytest.mark.parametrize(
    "enough", [count(2, "n1", "n2"), count(2, "n1", hinted=("n4",)), count(2, "n1", silent=("n2",))]
)
def test_hints_and_unresponsive_nodes_count_toward_required_copies(enough):
    assert judged(WRITES_ARE_ON_W_NODES, enough).verdict is LabVerdict.PASS


@pytest.mark.parametrize("few", [count(2), count(2, "n1"), count(2, "n1", hinted=("n1",))])
@pytest.mark.violates("copies.WRITES_ARE_ON_W_NODES")
def test_under_replicated_write_fails_despite_later_repair(few):
    outcome = judged(WRITES_ARE_ON_W_NODES, few, count(3, "n1", "n2", "n3"))
    assert (outcome.verdict, outcome.is_safety, outcome.evidence) == (LabVerdict.FAIL, True, (0,))


@pytest.mark.parametrize(("wiped_s", "verdict"), [(1.5, LabVerdict.PASS), (2.5, LabVerdict.FAIL)])
def test_missing_copy_is_allowed_only_after_earlier_wipe(wiped_s, verdict):
    wipe = fault("wipe", wiped_s, wiped_s, "n2")
    assert judged(WRITES_ARE_ON_W_NODES, count(2, "n1"), faults=(wipe,)).verdict is verdict


def test_key_may_change_nodes_during_rebalance():
    counts = count(4, "n1", "n2"), count(6, "n1", "n2", "n4"), count(7, "n2", "n4")
    assert judged(REBALANCING_KEEPS_REPLICAS, *counts).verdict is LabVerdict.PASS


@pytest.mark.violates("copies.REBALANCING_KEEPS_REPLICAS")
def test_temporary_copy_loss_is_reported_once():
    before = count(2, "n1", "n2"), count(4, "n1", "n2", "n3")
    outcome = judged(
        REBALANCING_KEEPS_REPLICAS, *before, count(6, "n1", "n2"), count(7, "n1"), count(8, *"abc")
    )
    assert outcome.verdict is LabVerdict.FAIL
    assert [breach.place for breach in outcome.breaches] == [("b", "k")]

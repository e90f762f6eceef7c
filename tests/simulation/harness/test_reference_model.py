"""Which lost members the reference model attributes to a DEL with an unknown outcome."""

from tests.simulation.support.checks import Outcome
from tests.simulation.support.reference import EVERYTHING, Change, Read, Reference


def added(item, at_s):
    change = Change(f"add {item}", frozenset(item), began_s=at_s)
    change.outcome, change.ended_s = Outcome.ACKNOWLEDGED, at_s + 0.1
    return change


def rules(changes, *reads):
    """After `a` was added, and a DEL was sent at 1 s that no node can have begun after 10 s."""
    reference = Reference(error_s=0.05)
    unknown = Change("DEL", removes=EVERYTHING, began_s=1, stamped_by_s=10)
    reference.changes += [added("a", 0), unknown, *changes]
    reference.reads += [Read("GET", at_s, at_s + 0.1, frozenset(shown)) for at_s, shown in reads]
    return [rule for rule, _ in reference.broken()]


def test_del_with_unknown_outcome_may_later_remove_members_added_before_deadline():
    assert rules([added("b", 5)], (6, "ab"), (20, "")) == []


def test_del_with_unknown_outcome_must_not_remove_members_added_after_deadline():
    assert rules([added("b", 11)], (12, "b")) == []
    assert rules([added("b", 11)], (12, "")) == ["lost"]


def test_del_with_unknown_outcome_must_not_remove_members_added_after_it_is_observed():
    assert rules([added("b", 3)], (2, ""), (4, "")) == ["lost"]

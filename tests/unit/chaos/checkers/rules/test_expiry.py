"""The rules for TTLs, touches and leases, on recordings that are made up."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.expiry import EARLY, LATE, LEASE_S, LONG, SHORT, TOUCH, WRITTEN
from chaos.checkers.recordings.recording import Action
from chaos.checkers.rules.expiry import ON_TIME, ONE_HOLDER, check_longest_ttl_wins
from chaos.checkers.rules.standard import check_standard_rules
from chaos.workloads.redis_clients import REDIS
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, Told, fault


def holds(told, rule):
    return {one.rule: one.verdict for one in check_standard_rules(told.trial())}[
        rule.name
    ] is Verdict.PASS


def leases(*spans, outcome=OK, head=None):
    """Claims of one key, each from and until so many leases after the start."""
    told = Told(mode=REDIS, head=head or {})
    for number, (begin, end) in enumerate(spans):
        at = (1 + begin * LEASE_S, 1 + end * LEASE_S)
        told.write("x", by=f"c{number}", at=at, outcome=outcome if number else OK)
    told.operations = [replace(one, workload="leases") for one in told.operations]
    return told


@pytest.mark.parametrize(
    ("spans", "is_right"),
    [
        ([(0, 0.1), (1, 1.1), (2, 2.1)], True),
        ([(0, 0.1), (0.5, 0.6)], False),
        ([(0, 0.1), (0.5, 1.1)], True),
        ([(0, 1.5), (0.1, 1.5)], True),
        ([(0, 1.5), (0.1, 1.5), (0.2, 1.5)], False),
        ([(0, 9), (3, 3.1), (3.2, 3.3)], False),
    ],
)
def test_the_winners_of_a_lease_must_fit_one_after_the_other(spans, is_right):
    assert holds(leases(*spans), ONE_HOLDER) is is_right


@pytest.mark.parametrize("outcome", [FAIL, INFO])
def test_a_claim_that_is_not_acknowledged_holds_nothing(outcome):
    assert holds(leases((0, 0.1), (0.5, 0.6), outcome=outcome), ONE_HOLDER)


def test_leases_after_a_lost_disk_are_not_judged():
    head = {"faults": (fault("wipe", 0.5, 0.5, "n1"),)}
    assert holds(leases((0, 0.1), (0.5, 0.6), head=head), ONE_HOLDER)


@pytest.mark.parametrize(
    ("touch", "note", "at_s", "is_shown", "is_right"),
    [
        (None, EARLY, 2.0, True, True),
        (None, EARLY, 2.0, False, False),
        (None, EARLY, 2.9, False, True),
        (None, LATE, 3.6, True, False),
        ((OK, 204), EARLY, 3.6, True, True),
        ((OK, 204), EARLY, 3.6, False, False),
        ((OK, 404), EARLY, 2.0, True, False),
        ((FAIL, 503), LATE, 3.6, True, False),
        ((FAIL, 503), LATE, 3.6, False, True),
    ],
)
def test_a_value_lives_as_its_write_or_its_touch_says(touch, note, at_s, is_shown, is_right):
    told = Told()
    value = told.write("x", at=(1.0, 1.1))
    told.operations[-1] = replace(value, note=WRITTEN)
    if touch:
        asked = told.add(Action.GET, at=(1.2, 1.3), outcome=touch[0])
        told.operations[-1] = replace(asked, note=TOUCH, status=touch[1])
    read = told.read(*[value] * is_shown, at=(at_s, at_s + 0.01))
    told.operations[-1] = replace(read, note=note, status=200 if is_shown else 404)
    assert holds(told, ON_TIME) is is_right


@pytest.mark.parametrize(
    ("short", "last", "is_right"),
    [
        ("2", "12", True),
        ("1", "11", True),
        ("2", "0", False),
        ("2", "10", False),
        ("12", "0", True),
    ],
)
def test_a_short_ttl_ends_a_counter_only_if_it_has_seen_the_long_one(short, last, is_right):
    told = Told()
    for note, shown in (LONG, "11"), (SHORT, short):
        told.operations[-1] = replace(told.add(Action.PUT), note=note, shown=(shown,))
    read = replace(told.operations[0], action=Action.GET, note="", shown=(last,))
    verdict = check_longest_ttl_wins(replace(told.trial(), last_reads=(read,))).verdict
    assert (verdict is Verdict.PASS) is is_right

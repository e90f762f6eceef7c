"""The rules for TTLs, touches and leases, on synthetic recordings."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.expiry import EARLY, LATE, LEASE_S, LONG, SHORT, TOUCH, WRITTEN
from chaos.checkers.recordings.recording import Action
from chaos.checkers.rules.expiry import (
    LEASE_HAS_ONE_HOLDER,
    VALUES_EXPIRE_ON_TIME,
    check_longest_ttl_wins,
)
from chaos.checkers.rules.standard import check_standard_rules
from chaos.workloads.redis_clients import REDIS
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, HistoryBuilder, fault


def holds(history, rule):
    return {one.rule: one.verdict for one in check_standard_rules(history.trial())}[rule.name] in (
        LabVerdict.PASS,
        LabVerdict.SKIPPED,
    )


def leases(*spans, outcome=OK, head=None):
    """Claims of one key, each from and until so many leases after the start."""
    history = HistoryBuilder(mode=REDIS, head=head or {})
    for number, (begin, end) in enumerate(spans):
        at = (1 + begin * LEASE_S, 1 + end * LEASE_S)
        history.write("x", by=f"c{number}", at=at, outcome=outcome if number else OK)
    history.operations = [replace(one, workload="leases") for one in history.operations]
    return history


@pytest.mark.parametrize(
    ("spans", "is_right"),
    [
        ([(0, 0.1), (1, 1.1), (2, 2.1)], True),
        pytest.param(
            [(0, 0.1), (0.5, 0.6)], False, marks=pytest.mark.violates("expiry.LEASE_HAS_ONE_HOLDER")
        ),
        ([(0, 0.1), (0.5, 1.1)], True),
        ([(0, 1.5), (0.1, 1.5)], True),
        ([(0, 1.5), (0.1, 1.5), (0.2, 1.5)], False),
        ([(0, 9), (3, 3.1), (3.2, 3.3)], False),
    ],
)
def test_lease_holders_must_not_overlap(spans, is_right):
    assert holds(leases(*spans), LEASE_HAS_ONE_HOLDER) is is_right


@pytest.mark.parametrize("outcome", [FAIL, INFO])
def test_unacknowledged_claim_does_not_hold_lease(outcome):
    assert holds(leases((0, 0.1), (0.5, 0.6), outcome=outcome), LEASE_HAS_ONE_HOLDER)


def test_leases_are_not_checked_after_disk_loss():
    head = {"faults": (fault("wipe", 0.5, 0.5, "n1"),)}
    assert holds(leases((0, 0.1), (0.5, 0.6), head=head), LEASE_HAS_ONE_HOLDER)


@pytest.mark.parametrize(
    ("touch", "note", "at_s", "is_shown", "is_right"),
    [
        (None, EARLY, 2.0, True, True),
        pytest.param(
            None,
            EARLY,
            2.0,
            False,
            False,
            marks=pytest.mark.violates("expiry.VALUES_EXPIRE_ON_TIME"),
        ),
        (None, EARLY, 2.9, False, True),
        (None, LATE, 3.6, True, False),
        ((OK, 204), EARLY, 3.6, True, True),
        ((OK, 204), EARLY, 3.6, False, False),
        ((OK, 404), EARLY, 2.0, True, False),
        ((FAIL, 503), LATE, 3.6, True, False),
        ((FAIL, 503), LATE, 3.6, False, True),
    ],
)
def test_expiry_check_accounts_for_touch_requests(touch, note, at_s, is_shown, is_right):
    history = HistoryBuilder()
    value = history.write("x", at=(1.0, 1.1))
    history.operations[-1] = replace(value, note=WRITTEN)
    if touch:
        asked = history.add(Action.GET, at=(1.2, 1.3), outcome=touch[0])
        history.operations[-1] = replace(asked, note=TOUCH, status=touch[1])
    read = history.read(*[value] * is_shown, at=(at_s, at_s + 0.01))
    history.operations[-1] = replace(read, note=note, status=200 if is_shown else 404)
    assert holds(history, VALUES_EXPIRE_ON_TIME) is is_right


@pytest.mark.parametrize(
    ("short", "last", "is_right"),
    [
        ("2", "12", True),
        ("1", "11", True),
        pytest.param("2", "0", False, marks=pytest.mark.violates("expiry.LONGEST_TTL_WINS")),
        ("2", "10", False),
        ("12", "0", True),
    ],
)
def test_short_ttl_wins_only_if_its_writer_saw_the_long_ttl(short, last, is_right):
    history = HistoryBuilder()
    for note, shown in (LONG, "11"), (SHORT, short):
        history.operations[-1] = replace(history.add(Action.PUT), note=note, shown=(shown,))
    read = replace(history.operations[0], action=Action.GET, note="", shown=(last,))
    verdict = check_longest_ttl_wins(replace(history.trial(), last_reads=(read,))).verdict
    assert (verdict in (LabVerdict.PASS, LabVerdict.SKIPPED)) is is_right

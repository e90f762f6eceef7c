"""The rules for transfers between accounts, on synthetic recordings."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Action
from chaos.checkers.recordings.transfers import TRANSFERS, Transfer, format_balances
from chaos.checkers.rules import transfers
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, HistoryBuilder

BEFORE, DURING, AFTER = (0.0, 0.5), (1.5, 2.5), (3.0, 4.0)

PART_IS_VISIBLE = pytest.mark.violates("transfers.TOTAL_IS_CONSTANT")
BALANCE_IS_WRONG = pytest.mark.violates("transfers.BALANCES_MATCH_TRANSFERS")


def audited_transfer(outcome, audit_at, a, b):
    """A trial with a transfer of 5 from a to b between 1 s and 2 s, and one audit."""
    history = HistoryBuilder()
    history.add(Action.PUT, written=str(Transfer(1, 5, "a", "b")), outcome=outcome, at=(1.0, 2.0))
    history.read(*format_balances({"a": a, "b": b}), at=audit_at)
    history.operations = [replace(request, workload=TRANSFERS) for request in history.operations]
    return history.trial()


@pytest.mark.parametrize(
    ("a", "b", "verdict"),
    [
        (0, 0, LabVerdict.PASS),
        (-5, 5, LabVerdict.PASS),
        pytest.param(-5, 0, LabVerdict.FAIL, marks=PART_IS_VISIBLE),
        (0, 5, LabVerdict.FAIL),
    ],
)
def test_audit_must_not_see_half_of_a_transfer(a, b, verdict):
    assert transfers.check_total(audited_transfer(INFO, DURING, a, b)).verdict is verdict


@pytest.mark.parametrize(
    ("outcome", "audit_at", "moved", "verdict"),
    [
        (OK, AFTER, 5, LabVerdict.PASS),
        pytest.param(OK, AFTER, 0, LabVerdict.FAIL, marks=BALANCE_IS_WRONG),
        (OK, AFTER, 10, LabVerdict.FAIL),
        (OK, DURING, 0, LabVerdict.PASS),
        (OK, DURING, 5, LabVerdict.PASS),
        (OK, BEFORE, 5, LabVerdict.FAIL),
        (INFO, AFTER, 0, LabVerdict.PASS),
        (INFO, AFTER, 5, LabVerdict.PASS),
        (INFO, AFTER, 10, LabVerdict.FAIL),
        (FAIL, AFTER, 0, LabVerdict.PASS),
        (FAIL, AFTER, 5, LabVerdict.FAIL),
    ],
)
def test_balances_must_match_the_outcome_of_a_transfer(outcome, audit_at, moved, verdict):
    trial = audited_transfer(outcome, audit_at, -moved, moved)
    assert transfers.check_balances(trial).verdict is verdict

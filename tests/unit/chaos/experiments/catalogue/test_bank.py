"""The bank experiment states only what its audits and transfers have shown."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.recording import Action, TrialEvent
from chaos.checkers.recordings.transfers import INDEPENDENT_TRANSFERS, Transfer, format_balances
from chaos.experiments.catalogue.bank import compare_methods
from chaos.experiments.trial.plan import MINORITY
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, HistoryBuilder, fault

BEFORE, DURING, AFTER = (1.0, 1.1), (5.0, 5.1), (11.0, 11.1)


def conclude(audits, transfers=()):
    """The verdict and the sentences for independent writes. An audit is (time, outcome, total)."""
    history = HistoryBuilder()
    history.head = {
        "faults": (fault("blackhole", 2.0, 10.0, "n1>n3"),),
        "marks": (TrialEvent(name="healed", at_s=10.0),),
    }
    for at, outcome, total in audits:
        history.read(*format_balances({"a": total}), at=at, outcome=outcome)
    for outcome in transfers:
        history.add(Action.PUT, written=str(Transfer(1, 5, "a", "b")), at=DURING, outcome=outcome)
    history.operations = [
        replace(request, workload=INDEPENDENT_TRANSFERS, side=MINORITY)
        for request in history.operations
    ]
    findings = compare_methods([history.trial()])
    return findings.rules[0].verdict, findings.observations[0].template


def test_wrong_total_is_reported_with_its_amount():
    verdict, text = conclude([(BEFORE, OK, 0), (AFTER, OK, 80)])
    assert verdict is Verdict.PASS
    assert "1/1 audits after healing, and in 0/1 before" in text
    assert "off by +80" in text


@pytest.mark.violates("bank.INDEPENDENT_WRITES_BREAK_TOTAL")
def test_run_is_invalid_if_the_total_survives():
    verdict, text = conclude([(BEFORE, OK, 0), (AFTER, OK, 0)])
    assert verdict is Verdict.INVALID
    assert "All 2 audits found the right total" in text


@pytest.mark.parametrize("earlier", [[], [(BEFORE, OK, 0)]])
def test_final_total_is_not_known_if_every_audit_after_healing_fails(earlier):
    verdict, text = conclude([*earlier, (AFTER, FAIL, 0)])
    assert verdict is Verdict.INVALID
    assert "the final total is not known" in text


def test_unknown_transfers_and_idle_sides_are_not_reported_as_failures():
    _, text = conclude([], transfers=[OK, FAIL, INFO])
    assert "1/3 succeeded on the minority side (1 with an unknown outcome)" in text
    assert "none was sent on the majority side" in text

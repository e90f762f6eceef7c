"""The bank experiment states only what its audits and transfers have shown."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Action, TrialEvent
from chaos.checkers.recordings.transfers import INDEPENDENT_TRANSFERS, Transfer, format_balances
from chaos.experiments.catalogue.bank import INDEPENDENT, compare_methods, tabulate_transfers
from chaos.experiments.trial.plan import MAJORITY, MINORITY
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, HistoryBuilder, fault

BEFORE, DURING, AFTER = (1.0, 1.1), (5.0, 5.1), (11.0, 11.1)


def conclude(audits, transfers=()):
    """The verdict and the text for independent writes. An audit is (time, outcome, total)."""
    history = HistoryBuilder(mode=INDEPENDENT)
    history.head = {
        "faults": (fault("blackhole", 2.0, 10.0, "n1>n3"),),
        "sides": {MINORITY: ("n1", "n2"), MAJORITY: ("n3", "n4", "n5")},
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
    table = tabulate_transfers(history.trial())
    rows = (" ".join(row) for row in table.rows[:2])
    text = " ".join([findings.observations[0].template, *rows, table.periods])
    return findings.rules[0].verdict, text


@pytest.mark.parametrize(("total", "money"), [(80, "80 created"), (-80, "80 lost")])
def test_wrong_total_is_reported_as_money_created_or_lost(total, money):
    verdict, text = conclude([(BEFORE, OK, 0), (AFTER, OK, total)])
    assert verdict is LabVerdict.PASS
    assert "1/1 audits found a wrong total after healing, and 0/1 before" in text
    assert money in text


@pytest.mark.violates("bank.INDEPENDENT_WRITES_BREAK_TOTAL")
def test_run_is_invalid_if_the_total_survives():
    verdict, text = conclude([(BEFORE, OK, 0), (AFTER, OK, 0)])
    assert verdict is LabVerdict.INVALID
    assert "0/2 audits found a wrong total" in text
    assert "unchanged" in text


@pytest.mark.parametrize("earlier", [[], [(BEFORE, OK, 0)]])
def test_final_total_is_not_known_if_every_audit_after_healing_fails(earlier):
    verdict, text = conclude([*earlier, (AFTER, FAIL, 0)])
    assert verdict is LabVerdict.INVALID
    assert "the final total is not known" in text
    assert "unchanged" not in text


def test_table_counts_failures_and_discloses_unknown_outcomes_and_idle_sides():
    _, text = conclude([], transfers=[OK, FAIL, INFO])
    assert "minority 67% (2/3)" in text
    assert "1 transfer with an unknown outcome" in text
    assert "majority -" in text

"""Hint counters must balance, and no hints may remain at the end."""

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.rules import hints
from tests.unit.chaos.checkers.histories import HINTS, HistoryBuilder


def _trial(**changes: int) -> HistoryBuilder:
    return HistoryBuilder(head={"hints": {**HINTS, **changes}})


def test_balanced_hint_counters_pass() -> None:
    outcome = hints.check(_trial().trial())
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.checked == 7
    assert outcome.numbers == {
        "delivered": 4,
        "superseded": 3,
        "expired": 0,
        "held": 0,
        "unaccounted": 0,
    }


@pytest.mark.parametrize(
    ("changes", "numbers"),
    [
        ({"stored": 9}, {"unaccounted": 2}),
        ({"delivered": 6}, {"unaccounted": -2}),
        ({"stored": 8, "held": 1}, {"unaccounted": 0, "held": 1}),
        ({"stored": 8, "expired": 1}, {"unaccounted": 0, "expired": 1}),
    ],
)
@pytest.mark.violates("hints.RULE")
def test_unbalanced_hint_counters_fail(changes: dict[str, int], numbers) -> None:
    outcome = hints.check(_trial(**changes).trial())
    assert outcome.verdict is LabVerdict.FAIL
    assert len(outcome.breaches) == 1
    assert numbers.items() <= outcome.numbers.items()


def test_expired_hints_pass_with_may_expire() -> None:
    trial = _trial(stored=8, expired=1).trial()
    assert hints.check(trial, may_expire=True).verdict is LabVerdict.PASS


def test_inexact_check_allows_missing_but_not_extra_hints() -> None:
    vanished = hints.check(_trial(stored=9).trial(), exact=False)
    assert vanished.verdict is LabVerdict.PASS
    assert vanished.numbers["unaccounted"] == 2
    assert vanished.remark
    assert hints.check(_trial(stored=1).trial(), exact=False).verdict is LabVerdict.FAIL


def test_missing_hint_counters_are_invalid() -> None:
    outcome = hints.check(HistoryBuilder(head={"hints": {"stored": 0}}).trial())
    assert outcome.verdict is LabVerdict.INVALID

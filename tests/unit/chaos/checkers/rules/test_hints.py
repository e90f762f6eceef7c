"""Hints add up: nothing vanishes, nothing comes of nothing, nothing is left."""

import pytest

from chaos.checkers.outcomes import Verdict
from chaos.checkers.rules import hints
from tests.unit.chaos.checkers.histories import HINTS, Told


def _trial(**changes: int) -> Told:
    return Told(head={"hints": {**HINTS, **changes}})


def test_sums_that_agree_pass_with_their_numbers() -> None:
    outcome = hints.check(_trial().trial())
    assert outcome.verdict is Verdict.PASS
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
def test_sums_that_do_not_agree_fail(changes: dict[str, int], numbers) -> None:
    outcome = hints.check(_trial(**changes).trial())
    assert outcome.verdict is Verdict.FAIL
    assert len(outcome.breaches) == 1
    assert numbers.items() <= outcome.numbers.items()


def test_hints_may_expire_where_that_is_what_the_experiment_is_about() -> None:
    trial = _trial(stored=8, expired=1).trial()
    assert hints.check(trial, may_expire=True).verdict is Verdict.PASS


def test_with_a_lost_count_some_may_vanish_but_none_come_of_nothing() -> None:
    vanished = hints.check(_trial(stored=9).trial(), exact=False)
    assert vanished.verdict is Verdict.PASS
    assert vanished.numbers["unaccounted"] == 2
    assert vanished.remark
    assert hints.check(_trial(stored=1).trial(), exact=False).verdict is Verdict.FAIL


def test_hints_that_nobody_counted_prove_nothing() -> None:
    outcome = hints.check(Told(head={"hints": {"stored": 0}}).trial())
    assert outcome.verdict is Verdict.INVALID

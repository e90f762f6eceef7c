"""Stores that keep their promises are never convicted, and a single wrong answer is found."""

import json

from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.history.judging import LEVELS, HistoryRule, judge_history
from chaos.checkers.history.reading import read_history
from chaos.checkers.outcomes import Verdict
from tests.unit.chaos.checkers.history.stores import (
    Lagging,
    Line,
    Register,
    Siblings,
    Step,
    log,
    steps,
)


def broken(lines: list[Line]) -> set[str]:
    judged = judge_history(read_history("\n".join(map(json.dumps, lines)).encode()))
    return {outcome.rule for outcome in judged.rules if outcome.verdict is Verdict.FAIL}


@given(steps(values=3), st.sampled_from([0, 1, 3, 15]))
def test_a_register_keeps_every_rule(plan: list[Step], digits: int) -> None:
    assert broken(log(plan, Register(), digits)) == set()


@given(steps(values=3), st.sampled_from([0, 1, 3, 15]))
def test_a_store_with_siblings_keeps_all_but_the_order(plan: list[Step], digits: int) -> None:
    assert broken(log(plan, Siblings(), digits)) <= {HistoryRule.ORDERED}


@given(steps(values=3))
def test_a_store_that_only_lags_behind_has_lost_nothing(plan: list[Step]) -> None:
    store = Lagging()
    lines = log(plan, store)
    lines += [
        said("z", "read", 1000 + 2 * n, key=key, value=store.held.get(key))
        for n, key in enumerate("jk")
    ]
    assert broken(lines).isdisjoint(LEVELS["eventual"])


def said(client: str, op: str, start: float, **more: object) -> Line:
    """An answered line on the key `k`."""
    usual = {"key": "k", "result": "ok", "start": start, "end": start + 1}
    return {"client": client, "op": op, **usual, **more}


@given(steps(), st.booleans())
def test_one_stale_read_is_found_among_good_ones(plan: list[Step], is_last: bool) -> None:
    at_s = 1000 if is_last else -1000
    store = Register({} if is_last else {"k": "new"})
    lines = log(plan, store)
    lines.append(said("a", "write", at_s, value="old"))
    lines.append(said("a", "write", at_s + 2, value="new"))
    lines.append(said("b", "read", at_s + 4, value="old"))
    if not is_last:
        lines.append(said("b", "read", 1000, value=store.held["k"]))
    assert broken(lines) == {HistoryRule.FRESH, HistoryRule.ORDERED} | (
        {HistoryRule.KEPT} if is_last else set()
    )


@given(steps())
def test_one_dropped_sibling_is_found(plan: list[Step]) -> None:
    lines = log(plan, Siblings())
    lines.append(said("a", "write", 1000, value="one", saw=[]))
    lines.append(said("b", "write", 1000, value="other", saw=[]))
    lines.append(said("c", "read", 1002, values=["other"]))
    assert broken(lines) >= {HistoryRule.KEPT, HistoryRule.FRESH}


@given(steps())
def test_a_value_from_nowhere_is_found(plan: list[Step]) -> None:
    lines = [*log(plan, Register()), said("a", "read", 1000, value="ghost")]
    assert broken(lines) == {HistoryRule.WRITTEN, HistoryRule.ORDERED}

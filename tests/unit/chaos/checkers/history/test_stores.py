"""Correct stores always pass, and a single incorrect response is detected."""

import json

from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.history.judging import LEVELS, HistoryRule, judge_history
from chaos.checkers.history.reading import read_history
from chaos.checkers.outcomes import LabVerdict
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
    return {outcome.rule for outcome in judged.rules if outcome.verdict is LabVerdict.FAIL}


@given(steps(values=3), st.sampled_from([0, 1, 3, 15]))
def test_register_passes_all_rules(plan: list[Step], digits: int) -> None:
    assert broken(log(plan, Register(), digits)) == set()


@given(steps(values=3), st.sampled_from([0, 1, 3, 15]))
def test_sibling_store_passes_all_rules_except_linearizability(
    plan: list[Step], digits: int
) -> None:
    assert broken(log(plan, Siblings(), digits)) <= {HistoryRule.LINEARIZABLE}


@given(steps(values=3))
def test_lagging_store_passes_eventual_consistency(plan: list[Step]) -> None:
    store = Lagging()
    lines = log(plan, store)
    lines += [
        make_line("z", "read", 1000 + 2 * n, key=key, value=store.held.get(key))
        for n, key in enumerate("jk")
    ]
    assert broken(lines).isdisjoint(LEVELS["eventual"])


def make_line(client: str, op: str, start: float, **more: object) -> Line:
    """An answered line on the key `k`."""
    usual = {"key": "k", "result": "ok", "start": start, "end": start + 1}
    return {"client": client, "op": op, **usual, **more}


@given(steps(), st.booleans())
def test_single_stale_read_is_detected(plan: list[Step], is_last: bool) -> None:
    at_s = 1000 if is_last else -1000
    store = Register({} if is_last else {"k": "new"})
    lines = log(plan, store)
    lines.append(make_line("a", "write", at_s, value="old"))
    lines.append(make_line("a", "write", at_s + 2, value="new"))
    lines.append(make_line("b", "read", at_s + 4, value="old"))
    if not is_last:
        lines.append(make_line("b", "read", 1000, value=store.held["k"]))
    assert broken(lines) == {HistoryRule.NO_STALE_READS, HistoryRule.LINEARIZABLE} | (
        {HistoryRule.NO_LOST_WRITES} if is_last else set()
    )


@given(steps())
def test_single_dropped_sibling_is_detected(plan: list[Step]) -> None:
    lines = log(plan, Siblings())
    lines.append(make_line("a", "write", 1000, value="one", saw=[]))
    lines.append(make_line("b", "write", 1000, value="other", saw=[]))
    lines.append(make_line("c", "read", 1002, values=["other"]))
    assert broken(lines) >= {HistoryRule.NO_LOST_WRITES, HistoryRule.NO_STALE_READS}


@given(steps())
def test_read_of_unwritten_value_is_detected(plan: list[Step]) -> None:
    lines = [*log(plan, Register()), make_line("a", "read", 1000, value="ghost")]
    assert broken(lines) == {HistoryRule.NO_PHANTOM_VALUES, HistoryRule.LINEARIZABLE}

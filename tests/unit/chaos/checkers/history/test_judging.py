"""History rules on short histories, and the rules that each consistency level uses."""

import json

import pytest

from chaos.checkers.history import orders
from chaos.checkers.history.judging import (
    LEVELS,
    HistoryRule,
    HistoryRuleOutcomes,
    judge_history,
    verdict_for_level,
)
from chaos.checkers.history.reading import read_history
from chaos.checkers.linearizability import history_check
from chaos.checkers.outcomes import LabVerdict, RuleOutcome

PASS, FAIL, OPEN = LabVerdict.PASS, LabVerdict.FAIL, LabVerdict.INVALID

Line = dict[str, object]


def line(client: str, op: str, start: float, end: float, **more: object) -> Line:
    usual = {"key": "k", "result": "ok", "start": start, "end": end}
    return {"client": client, "op": op, **usual, **more}


def judged(*lines: Line) -> HistoryRuleOutcomes:
    return judge_history(read_history("\n".join(map(json.dumps, lines)).encode()))


def outcome(rule: HistoryRule, *lines: Line) -> RuleOutcome:
    return next(one for one in judged(*lines).rules if one.rule == rule)


OLD = line("a", "write", 0, 1, value="old")
NEW = line("a", "write", 2, 3, value="new")


def shows(value: object, start: float = 5, **more: object) -> Line:
    return line("b", "read", start, start + 1, value=value, **more)


# Reads show only what was written


@pytest.mark.parametrize(
    ("write", "evidence"),
    [
        (line("a", "write", 0, 1, value="x", key="other"), (2,)),
        (line("a", "write", 0, 1, value="x", result="fail"), (1, 2)),
        (line("a", "write", 7, 8, value="x"), (1, 2)),
    ],
)
@pytest.mark.violates("HistoryRule.NO_PHANTOM_VALUES")
@pytest.mark.violates("HistoryRule.LINEARIZABLE")
def test_read_of_impossible_value_fails(write: Line, evidence: tuple[int, ...]) -> None:
    found = outcome(HistoryRule.NO_PHANTOM_VALUES, write, shows("x"))
    assert found.verdict is FAIL
    assert found.evidence == evidence
    assert "line 2 returned 'x'" in found.breaches[0].description


def test_reading_failed_write_is_allowed_if_value_was_written_again() -> None:
    failed, again = OLD | {"result": "fail"}, NEW | {"value": "old"}
    assert outcome(HistoryRule.NO_PHANTOM_VALUES, failed, again, shows("old")).verdict is PASS


# No acknowledged write is lost


def test_write_missing_from_last_read_is_lost() -> None:
    found = outcome(HistoryRule.NO_LOST_WRITES, OLD, NEW, shows("old"))
    assert found.verdict is FAIL
    assert found.evidence == (2, 3)
    assert "'new' (line 2)" in found.breaches[0].description
    assert (
        outcome(HistoryRule.NO_LOST_WRITES, OLD, NEW, shows("old"), shows("new", 7)).verdict is PASS
    )


@pytest.mark.violates("HistoryRule.NO_LOST_WRITES")
@pytest.mark.violates("HistoryRule.NO_STALE_READS")
def test_lost_delete_is_detected() -> None:
    gone = line("a", "delete", 2, 3)
    assert outcome(HistoryRule.NO_LOST_WRITES, OLD, gone, shows("old")).verdict is FAIL
    assert outcome(HistoryRule.NO_LOST_WRITES, OLD, gone, shows(None)).verdict is PASS


def test_loss_is_inconclusive_while_writes_may_be_in_flight() -> None:
    assert outcome(HistoryRule.NO_LOST_WRITES, OLD, NEW, shows("old", 3.9)).verdict is OPEN
    goes_on = line("c", "write", 4, 4.5, value="newer")
    assert outcome(HistoryRule.NO_LOST_WRITES, OLD, NEW, goes_on, shows("old", 5)).verdict is OPEN


def test_either_concurrent_write_may_win() -> None:
    other = line("c", "write", 2.5, 3.5, value="other")
    for value in ("new", "other"):
        assert outcome(HistoryRule.NO_LOST_WRITES, OLD, NEW, other, shows(value)).verdict is PASS


# Reads and their clients


def test_stale_reads_are_counted_and_measured() -> None:
    found = outcome(HistoryRule.NO_STALE_READS, OLD, NEW, shows("old"), shows("new", 7))
    assert found.verdict is FAIL
    assert (len(found.breaches), found.checked) == (1, 2)
    assert found.numbers == {"most_writes_missed": 1, "oldest_s": 2.0}


@pytest.mark.violates("HistoryRule.READ_YOUR_WRITES")
def test_read_your_writes_violation_is_detected() -> None:
    own = shows("old") | {"client": "a"}
    assert outcome(HistoryRule.READ_YOUR_WRITES, OLD, NEW, own).evidence == (2, 3)
    assert outcome(HistoryRule.READ_YOUR_WRITES, OLD, NEW, shows("old")).verdict is OPEN


@pytest.mark.violates("HistoryRule.MONOTONIC_READS")
def test_monotonic_reads_violation_is_detected() -> None:
    found = outcome(HistoryRule.MONOTONIC_READS, OLD, NEW, shows("new"), shows("old", 7))
    assert found.verdict is FAIL
    assert found.evidence == (2, 4)
    assert (
        outcome(HistoryRule.MONOTONIC_READS, OLD, NEW, shows("old"), shows("new", 7)).verdict
        is PASS
    )


# Linearizable


def test_linearizability_violation_reports_line_numbers() -> None:
    early = line("c", "read", 2.1, 2.4, value="new")
    found = outcome(HistoryRule.LINEARIZABLE, OLD, NEW, early, shows("old", 2.5), shows("new", 7))
    assert found.verdict is FAIL
    assert found.evidence == (1, 2, 3, 4)
    assert "(line 1, line 2, line 3, line 4)" in found.breaches[0].description


def test_abandoned_linearizability_search_is_inconclusive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        history_check, "check_linearizable", lambda operations: history_check.SearchGivenUp(steps=1)
    )
    found = judged(OLD, NEW, shows("new"))
    assert verdict_for_level(found, "linearizable") is OPEN
    assert verdict_for_level(found, "regular") is PASS


def test_only_suspect_keys_are_checked_after_too_many_abandoned_checks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(orders, "GIVEN_UP_MAX", 0)
    fine = [
        one | {"key": "fine", "client": f"{one['client']}2"} for one in (OLD, NEW, shows("new"))
    ]
    assert outcome(HistoryRule.LINEARIZABLE, *fine).verdict is OPEN
    found = outcome(HistoryRule.LINEARIZABLE, *fine, OLD, NEW, shows("old"))
    assert found.verdict is FAIL
    assert (len(found.breaches), found.checked) == (1, 2)


@pytest.mark.parametrize(
    "lines",
    [
        # Knossos, data/cas-register/bad/rethink-fail-minimal.edn
        [
            line("0", "write", 0, 1, value=0),
            line("1", "read", 2, 4, value=3),
            line("2", "write", 3, 5, value=4),
            line("3", "read", 6, 7, value=4),
        ],
        # Knossos, data/cas-register/bad/immediate-failure.edn
        [
            line("1", "read", 0, 3, value=3),
            line("101", "write", 1, 2, value=3, result="fail"),
        ],
        # The writes and the read in Porcupine's test_data/jepsen/etcd_000.log that have no order
        [
            line("1", "write", 3, 8, value=2),
            line("0", "write", 20, 22, value=2),
            line("4", "write", 43, 45, value=2),
            line("2", "write", 56, 57, value=2),
            line("2", "write", 64, 68, value=2),
            line("0", "write", 73, 74, value=1),
            line("11", "read", 84, 85, value=2),
        ],
    ],
)
def test_known_jepsen_violations_are_detected(lines: list[Line]) -> None:
    assert verdict_for_level(judged(*lines), "linearizable") is FAIL


# Values that were written several times


def test_duplicate_values_make_dependent_rules_inconclusive() -> None:
    again = line("c", "write", 3.1, 3.5, value="old")
    found = judged(OLD, NEW, again, shows("old"))
    assert {one.rule: one.verdict for one in found.rules} == {
        HistoryRule.NO_PHANTOM_VALUES: PASS,
        HistoryRule.NO_LOST_WRITES: OPEN,
        HistoryRule.READ_YOUR_WRITES: OPEN,
        HistoryRule.MONOTONIC_READS: OPEN,
        HistoryRule.NO_STALE_READS: OPEN,
        HistoryRule.LINEARIZABLE: PASS,
    }
    assert found.remark.startswith("1 read ")
    assert judged(OLD, NEW, shows("new")).remark == ""


# Siblings


def siblings(*values: str, start: float = 5) -> Line:
    return line("b", "read", start, start + 1, values=values)


def test_sibling_must_remain_until_causally_overwritten() -> None:
    one, other = OLD | {"saw": []}, NEW | {"saw": []}
    assert outcome(HistoryRule.NO_LOST_WRITES, one, other, siblings("old", "new")).verdict is PASS
    assert outcome(HistoryRule.NO_LOST_WRITES, one, other, siblings("new")).evidence == (1, 3)
    assert (
        outcome(HistoryRule.NO_LOST_WRITES, one, other | {"saw": ["old"]}, siblings("new")).verdict
        is PASS
    )


def test_sibling_check_is_inconclusive_without_causal_information() -> None:
    found = judged(OLD, NEW, siblings("new"))
    assert verdict_for_level(found, "eventual") is OPEN
    assert found.rules[0].verdict is PASS


# What decides


def test_verdict_depends_on_consistency_level() -> None:
    stale = judged(OLD, NEW, shows("old"), shows("new", 7), shows("new", 9))
    assert {level: verdict_for_level(stale, level) for level in LEVELS} == {
        "eventual": PASS,
        "sessions": OPEN,  # nobody read his own write
        "regular": FAIL,
        "linearizable": FAIL,
    }


@pytest.mark.parametrize("lines", [[], [OLD, NEW], [OLD, shows(None, result="fail")]])
def test_history_without_reads_is_inconclusive(lines: list[Line]) -> None:
    assert {verdict_for_level(judged(*lines), level) for level in LEVELS} == {OPEN}

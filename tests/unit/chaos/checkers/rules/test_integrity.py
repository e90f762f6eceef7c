"""Every value that is read is whole, belongs to its key, and was written before."""

import pytest

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.rules import integrity
from tests.unit.chaos.checkers.histories import FAIL, INFO, HistoryBuilder, kinds


def _check(history: HistoryBuilder) -> RuleOutcome:
    return integrity.check(history.trial())


def test_values_of_acked_and_in_flight_writes_pass() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    late = history.write("late", outcome=INFO, at=(2.0, 9.0))
    history.read(x, late, at=(1.9, 2.1))
    history.ends(x, late)
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.numbers == {"in_answers": 2, "held_in_the_end": 6}


@pytest.mark.violates("integrity.RULE")
def test_truncated_value_is_detected() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    read = history.read((x.written or "")[:-1])
    outcome = _check(history)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (read.index,))
    assert kinds(outcome) == ["damaged"]


def test_spliced_siblings_are_detected() -> None:
    history = HistoryBuilder()
    x, y = history.write("xxxx"), history.write("yyyy", by="c2")
    half = (x.written or "")[:8] + (y.written or "")[8:]
    read = history.read(half)
    assert _check(history).evidence == (read.index,)


def test_value_of_other_key_is_detected() -> None:
    history = HistoryBuilder()
    other = history.write("x", key="other")
    read = history.read(other)
    outcome = _check(history)
    assert outcome.evidence == (read.index,)
    assert kinds(outcome) == ["misplaced"]


def test_unwritten_value_is_detected() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.operations.clear()
    read = history.read(x)
    assert _check(history).evidence == (read.index,)


def test_value_of_failed_write_is_detected() -> None:
    history = HistoryBuilder()
    read = history.read(write := history.write("x", outcome=FAIL))
    assert _check(history).evidence == (write.index, read.index)


def test_value_read_before_write_is_detected() -> None:
    history = HistoryBuilder()
    x = history.write("x", at=(5.0, 5.1))
    read = history.read(x, at=(4.0, 4.9))
    outcome = _check(history)
    assert outcome.evidence == (x.index, read.index)
    assert kinds(outcome) == ["early"]


def test_tombstone_read_before_delete_is_detected() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x), outcome=INFO, at=(3.0, 9.0))
    history.read(deleted=True, at=(3.5, 3.6))
    assert _check(history).verdict is LabVerdict.PASS
    early = history.read(deleted=True, at=(2.0, 2.1))
    assert _check(history).evidence == (early.index,)


def test_values_returned_by_put_are_checked() -> None:
    history = HistoryBuilder()
    put = history.write("x", shows=["rubbish"])
    assert _check(history).evidence == (put.index,)


def test_corrupt_value_on_any_node_is_detected() -> None:
    history = HistoryBuilder()
    history.ends(history.write("x"))
    history.ends("rubbish", on=["n2", "n5"])
    [breach] = _check(history).breaches
    assert (breach.kind, breach.place, breach.node) == ("damaged", ("b", "k"), "n2")


def test_trial_without_operations_is_invalid() -> None:
    assert _check(HistoryBuilder()).verdict is LabVerdict.INVALID

"""A write that definitely failed must never be read or stored."""

import pytest

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.rules import definite_failures
from tests.unit.chaos.checkers.histories import FAIL, INFO, HistoryBuilder


def _check(history: HistoryBuilder) -> RuleOutcome:
    return definite_failures.check(history.trial())


def test_indeterminate_write_may_or_may_not_become_visible() -> None:
    history = HistoryBuilder()
    history.write("failed", outcome=FAIL)
    history.write("never", outcome=INFO)
    late = history.write("late", outcome=INFO, acks=1)
    history.read(late)
    history.ends(late)
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.checked == 1


@pytest.mark.violates("definite_failures.RULE")
def test_failed_write_returned_by_read_is_detected() -> None:
    history = HistoryBuilder()
    write = history.write("x", outcome=FAIL)
    read = history.read(write)
    outcome = _check(history)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (write.index, read.index))


def test_failed_write_on_any_replica_is_detected() -> None:
    history = HistoryBuilder()
    write = history.write("x", outcome=FAIL)
    history.ends(write, on=["n4"])
    outcome = _check(history)
    assert outcome.evidence == (write.index,)
    assert [one.node for one in outcome.breaches] == ["n4"]


def test_definite_failure_with_acks_is_violation() -> None:
    history = HistoryBuilder()
    write = history.write("x", outcome=FAIL, acks=1)
    assert _check(history).evidence == (write.index,)


def test_value_stored_by_retry_passes() -> None:
    history = HistoryBuilder()
    history.write("x", outcome=FAIL)
    history.ends(history.write("x", node="n2"))
    assert _check(history).verdict is LabVerdict.PASS


def test_applied_failed_delete_is_detected_unless_another_delete_explains_it() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    delete = history.delete("d1", after=history.read(x), outcome=FAIL)
    read = history.read(deleted=True)
    history.ends(tombstones=1)
    assert _check(history).evidence == (delete.index, read.index)
    history.delete("d2", after=read, outcome=INFO, at=(1.0, 1.1))
    assert _check(history).verdict is LabVerdict.PASS

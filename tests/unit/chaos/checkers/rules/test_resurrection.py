"""Overwritten and deleted values must not reappear."""

import pytest

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.rules import resurrection
from tests.unit.chaos.checkers.histories import INFO, HistoryBuilder, fault


def _check(history: HistoryBuilder) -> RuleOutcome:
    return resurrection.check(history.trial())


@pytest.mark.violates("resurrection.RULE")
def test_overwritten_value_must_not_reappear() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x))
    history.ends(y)
    assert _check(history).verdict is LabVerdict.PASS
    history.ends(x)
    outcome = _check(history)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (x.index, y.index))
    assert outcome.breaches[0].operations == (0, 2)


def test_deleted_value_must_not_reappear() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    delete = history.delete(after=history.read(x))
    history.ends(x)
    assert _check(history).evidence == (x.index, delete.index)


def test_value_must_not_reappear_after_successor_was_read() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x), outcome=INFO)
    history.ends(x)
    assert _check(history).verdict is LabVerdict.SKIPPED
    seen = history.read(y, by="c2")
    assert _check(history).evidence == (x.index, seen.index)


def test_value_must_not_reappear_after_tombstone_was_read() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x), outcome=INFO)
    history.ends(x)
    assert _check(history).verdict is LabVerdict.SKIPPED
    seen = history.read(deleted=True, by="c2")
    assert _check(history).evidence == (x.index, seen.index)


def test_ambiguous_tombstone_read_is_not_violation() -> None:
    history = HistoryBuilder()
    x, y = history.write("x"), history.write("y", by="c2")
    history.delete("d1", after=history.read(x), outcome=INFO)
    history.delete("d2", after=history.read(y), outcome=INFO)
    history.read(deleted=True)
    history.ends(x)
    assert _check(history).verdict is LabVerdict.SKIPPED


def test_stale_empty_read_is_not_violation() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.read(by="c2")
    history.ends(x)
    assert _check(history).verdict is LabVerdict.SKIPPED


def test_rewritten_value_is_not_resurrection() -> None:
    history = HistoryBuilder()
    x = history.write("x", outcome=INFO)
    history.write("y", after=history.read(x))
    history.ends(history.write("x", node="n2"))
    assert _check(history).verdict is LabVerdict.PASS


def test_new_value_after_delete_is_not_resurrection() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x))
    history.ends(history.write("y", after=history.read(deleted=True)))
    assert _check(history).verdict is LabVerdict.PASS


def test_lagging_replica_is_not_resurrection() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.ends(history.write("y", after=history.read(x)))
    history.ends(x, on=["n2"])
    assert _check(history).verdict is LabVerdict.SKIPPED


def test_missing_dump_is_invalid() -> None:
    history = HistoryBuilder()
    history.write("x")
    trial = history.trial()
    outcome = resurrection.check(type(trial)(head=trial.head, operations=trial.operations))
    assert outcome.verdict is LabVerdict.INVALID


def test_disk_loss_may_undo_unacknowledged_overwrite():
    history = HistoryBuilder(head={"faults": (fault("wipe", 1.0, 1.0, "n1"),)})
    old = history.write("old")
    new = history.write("new", after=history.read(old), outcome=INFO)
    history.read(new, by="c2", node="n1")
    history.ends(old)
    assert resurrection.check(history.trial()).verdict is LabVerdict.SKIPPED
    history.head = {}
    assert resurrection.check(history.trial()).verdict is LabVerdict.FAIL

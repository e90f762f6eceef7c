"""The final siblings must be exactly the writes that were not superseded."""

import pytest

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.rules import sibling_sets
from tests.unit.chaos.checkers.histories import FAIL, INFO, HistoryBuilder, kinds


def _check(history: HistoryBuilder) -> RuleOutcome:
    return sibling_sets.check(history.trial())


def test_blind_and_indeterminate_writes_may_remain_as_siblings() -> None:
    history = HistoryBuilder()
    x, y = history.write("x"), history.write("y", by="c2")
    late = history.write("late", outcome=INFO)
    history.write("never", outcome=INFO)
    history.ends(late, y, x)
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.PASS
    assert (outcome.checked, outcome.numbers["most_siblings_at_the_end"]) == (1, 3)


def test_missing_sibling_is_reported() -> None:
    history = HistoryBuilder()
    x, y = history.write("x"), history.write("y", by="c2")
    history.ends(y)
    outcome = _check(history)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (x.index,))


def test_missing_write_chain_reports_only_last_write() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x))
    assert _check(history).evidence == (y.index,)


def test_superseded_write_is_false_sibling() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x))
    history.ends(x, y)
    outcome = _check(history)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (x.index,))
    assert kinds(outcome) == ["replaced"]


def test_indeterminate_write_must_not_coexist_with_value_it_supersedes() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x), outcome=INFO)
    history.ends(x)
    assert _check(history).verdict is LabVerdict.PASS
    history.ends(x, y)
    assert _check(history).evidence == (x.index,)


def test_put_context_covers_returned_siblings() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", by="c2", shows=[x, "?"])
    z = history.write("z", by="c2", after=y)
    history.ends(z)
    assert _check(history).verdict is LabVerdict.PASS


@pytest.mark.violates("sibling_sets.RULE")
def test_sibling_dropped_by_overbroad_context_is_detected() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", by="c2")
    own = history.write("z", by="c2", after=history.read(y, by="c2"), shows=["z?"])
    last = history.write("last", by="c2", after=own)
    history.ends(last)
    assert _check(history).evidence == (x.index,)


def test_stored_failed_write_is_detected() -> None:
    history = HistoryBuilder()
    x = history.write("x", outcome=FAIL)
    history.ends(x)
    outcome = _check(history)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (x.index,))
    assert kinds(outcome) == ["refused"]


def test_stored_unwritten_value_is_detected() -> None:
    history = HistoryBuilder()
    history.ends(history.write("x"), "from nowhere")
    assert kinds(_check(history)) == ["unwritten"]


def test_value_written_twice_must_survive_until_both_writes_are_superseded() -> None:
    history = HistoryBuilder()
    x = history.write("x", outcome=INFO)
    y = history.write("y", after=history.read(x))
    again = history.write("x", node="n2")
    history.ends(x, y)
    assert _check(history).verdict is LabVerdict.PASS
    history.ends(y)
    assert _check(history).evidence == (again.index,)


@pytest.mark.parametrize("tombstones", [0, 1])
def test_delete_removes_seen_value_and_keeps_concurrent_write(tombstones: int) -> None:
    history = HistoryBuilder()
    x = history.write("x")
    seen = history.read(x)
    y = history.write("y", by="c2")
    history.delete(after=seen)
    history.ends(y, tombstones=tombstones)
    assert _check(history).verdict is LabVerdict.PASS
    history.ends(x, y, tombstones=tombstones)
    assert _check(history).evidence == (x.index,)
    history.ends(tombstones=tombstones)
    assert _check(history).evidence == (y.index,)


def test_tombstone_proves_that_indeterminate_delete_was_applied() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x), outcome=INFO)
    history.ends(x)
    assert _check(history).verdict is LabVerdict.PASS
    history.ends(x, tombstones=1)
    assert _check(history).evidence == (x.index,)


def test_ambiguous_tombstone_covers_values_seen_by_both_deletes() -> None:
    history = HistoryBuilder()
    x, y = history.write("x"), history.write("y", by="c2")
    history.delete("d1", after=history.read(x), outcome=INFO)
    history.delete("d2", after=history.read(x, y), outcome=INFO)
    history.ends(y, tombstones=1)
    assert _check(history).verdict is LabVerdict.PASS
    history.ends(x, y, tombstones=1)
    assert _check(history).evidence == (x.index,)


def test_more_tombstones_than_deletes_is_violation() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x), outcome=FAIL)
    history.ends(x, tombstones=1)
    assert "tombstones" in kinds(_check(history))


def test_divergent_replicas_are_skipped() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x))
    history.ends(y)
    history.ends(x, on=["n3"])
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.SKIPPED
    assert outcome.numbers["keys_left_out"] == 1

"""Last-write-wins buckets: lost updates are counted, and the remaining guarantees hold."""

import pytest

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.rules import last_write_wins
from chaos.checkers.rules.last_write_wins import find_lost_updates
from tests.unit.chaos.checkers.histories import (
    FAIL,
    INFO,
    LWW,
    SIBLINGS,
    HistoryBuilder,
    kinds,
    stamped,
)


def _check(history: HistoryBuilder) -> RuleOutcome:
    return last_write_wins.check(history.trial())


def test_concurrent_overwrites_are_counted_but_pass() -> None:
    history = HistoryBuilder(mode=LWW)
    x, y = history.write("x"), history.write("y", by="c2")
    history.ends(stamped(y, 20))
    outcome, updates = _check(history), find_lost_updates(history.trial())
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.numbers == {"acknowledged_writes": 2, "overwritten_unseen_as_allowed": 1}
    assert (updates.acked, updates.lost, updates.lost_percent) == (2, 1, 50.0)
    assert updates.lost_by_key == {("b", "k"): (x.index,)}
    assert updates.by_mode == {LWW.name: (2, 1)}


def test_superseded_and_indeterminate_writes_are_not_counted_as_lost() -> None:
    history = HistoryBuilder(mode=LWW)
    x = history.write("x")
    history.write("never", outcome=INFO)
    history.ends(stamped(history.write("y", after=history.read(x), outcome=INFO), 20))
    updates = find_lost_updates(history.trial())
    assert (updates.acked, updates.lost) == (1, 0)


def test_latest_stored_value_wins() -> None:
    history = HistoryBuilder(mode=LWW)
    x, y = history.write("x"), history.write("y", by="c2")
    history.ends(stamped(x, 10), stamped(y, 20))
    assert _check(history).verdict is LabVerdict.PASS
    assert find_lost_updates(history.trial()).lost_by_key == {("b", "k"): (x.index,)}


def test_lost_updates_depend_on_whether_delete_wins() -> None:
    history = HistoryBuilder(mode=LWW)
    x = history.write("x")
    delete = history.delete(after=history.read(x))
    y = history.write("y", by="c2")
    history.ends()
    assert find_lost_updates(history.trial()).lost_by_key == {("b", "k"): (y.index,)}
    history.ends(stamped(y, 30))
    assert find_lost_updates(history.trial()).lost_by_key == {("b", "k"): (x.index, delete.index)}


@pytest.mark.violates("last_write_wins.RULE")
def test_read_with_multiple_values_fails() -> None:
    history = HistoryBuilder(mode=LWW)
    x, y = history.write("x"), history.write("y", by="c2")
    read = history.read(x, y)
    history.ends(stamped(y, 20))
    assert (_check(history).verdict, _check(history).evidence) == (LabVerdict.FAIL, (read.index,))


def test_empty_key_without_delete_fails() -> None:
    history = HistoryBuilder(mode=LWW)
    x = history.write("x")
    assert (_check(history).verdict, _check(history).evidence) == (LabVerdict.FAIL, (x.index,))


def test_final_value_from_failed_or_missing_write_fails() -> None:
    history = HistoryBuilder(mode=LWW)
    failed = history.write("x", outcome=FAIL)
    history.ends(stamped(failed, 20))
    assert (_check(history).verdict, _check(history).evidence) == (LabVerdict.FAIL, (failed.index,))
    history.ends("rubbish")
    assert "unwritten" in kinds(_check(history))


def test_final_value_older_than_copy_on_other_node_fails() -> None:
    history = HistoryBuilder(mode=LWW)
    x, y = history.write("x"), history.write("y", by="c2")
    history.ends(stamped(x, 10))
    history.ends(stamped(y, 25), on=["n5"])
    outcome = _check(history)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (y.index,))
    assert kinds(outcome) == ["outdated"]


def test_trial_without_final_dump_is_invalid_and_counts_no_writes() -> None:
    history = HistoryBuilder(mode=LWW)
    history.write("x")
    trial = history.trial()
    bare = type(trial)(head=trial.head, operations=trial.operations)
    assert last_write_wins.check(bare).verdict is LabVerdict.INVALID
    assert find_lost_updates(bare).acked == 0


def test_sibling_buckets_are_skipped() -> None:
    history = HistoryBuilder(mode=SIBLINGS)
    history.write("x")
    assert _check(history).verdict is LabVerdict.SKIPPED

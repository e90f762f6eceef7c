"""An acknowledged write is lost unless it survives or was causally overwritten."""

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.rules import lost_writes
from chaos.errors import RecordingError
from tests.unit.chaos.checkers.histories import (
    FAIL,
    INFO,
    LWW,
    OK,
    PRIMARIES,
    HistoryBuilder,
    is_unknown_for,
)


def _verdict(history: HistoryBuilder) -> LabVerdict:
    return lost_writes.check(history.trial()).verdict


def test_concurrent_blind_writes_must_all_survive() -> None:
    history = HistoryBuilder()
    x, y = history.write("x", by="c1"), history.write("y", by="c2")
    history.ends(y, x)
    assert _verdict(history) is LabVerdict.PASS
    history.ends(y)
    outcome = lost_writes.check(history.trial())
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence == (x.index,)
    assert (len(outcome.breaches), outcome.checked) == (1, 2)


def test_transitively_superseded_write_is_not_lost() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x), outcome=INFO)
    z = history.write("z", by="c2", after=history.read(y, by="c2"))
    history.ends(z)
    assert _verdict(history) is LabVerdict.PASS


def test_write_overwritten_without_context_is_lost() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.ends(history.write("y", after=history.read()))
    assert lost_writes.check(history.trial()).evidence == (x.index,)


def test_stale_context_does_not_cover_later_write() -> None:
    history = HistoryBuilder()
    old = history.write("old")
    stale = history.read(old, by="c2")
    x = history.write("x", after=history.read(old))
    history.ends(history.write("y", by="c2", after=stale))
    assert lost_writes.check(history.trial()).evidence == (x.index,)


def test_indeterminate_and_failed_writes_need_not_survive() -> None:
    history = HistoryBuilder()
    history.write("failed", outcome=FAIL)
    surfaced = history.write("late", outcome=INFO)
    history.write("never", outcome=INFO)
    history.ends(surfaced)
    assert _verdict(history) is LabVerdict.SKIPPED


def test_deleted_write_is_not_lost_after_tombstone_is_reaped() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x))
    history.ends()
    assert _verdict(history) is LabVerdict.PASS


def test_indeterminate_delete_may_or_may_not_remove_value() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x), outcome=INFO)
    assert _verdict(history) is LabVerdict.PASS
    history.ends(x)
    assert _verdict(history) is LabVerdict.PASS


def test_write_concurrent_with_delete_must_survive() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    seen = history.read(x)
    y = history.write("y", by="c2")
    history.delete(after=seen)
    history.ends(y, tombstones=1)
    assert _verdict(history) is LabVerdict.PASS
    history.ends(tombstones=1)
    assert lost_writes.check(history.trial()).evidence == (y.index,)


def test_write_after_tombstone_read_supersedes_deleted_values() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x))
    history.ends(history.write("y", after=history.read(deleted=True)))
    assert _verdict(history) is LabVerdict.PASS


def test_delete_is_lost_if_value_remains_without_tombstone() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    delete = history.delete(after=history.read(x))
    history.ends(x)
    assert lost_writes.check(history.trial()).evidence == (delete.index,)


def test_delete_is_not_lost_if_tombstone_remains() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.delete(after=history.read(x))
    history.ends(x, tombstones=1)
    assert _verdict(history) is LabVerdict.PASS


def test_write_on_one_divergent_primary_is_not_lost() -> None:
    history = HistoryBuilder()
    x, y = history.write("x"), history.write("y", by="c2")
    history.ends(x, on=["n1"])
    history.ends(y, on=["n2", "n3"])
    assert _verdict(history) is LabVerdict.PASS


def test_write_only_on_non_primary_is_lost() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    history.ends(x, on=["n5"])
    assert lost_writes.check(history.trial()).evidence == (x.index,)


def test_key_with_pending_hint_is_skipped() -> None:
    history = HistoryBuilder()
    history.write("x")
    history.ends(on=["n5"], hinted_for=("n1",))
    outcome = lost_writes.check(history.trial())
    assert outcome.verdict is LabVerdict.SKIPPED
    assert outcome.numbers["keys_left_out"] == 1


@pytest.mark.parametrize("primary", PRIMARIES)
def test_missing_primary_dump_is_invalid(primary: str) -> None:
    history = HistoryBuilder()
    x, y = history.write("x"), history.write("y", key="l")
    history.ends(x)
    history.ends(y, key="l")
    trial = history.trial()
    history.states.pop(("k", primary))
    final = tuple(history.states.values())
    broken = type(trial)(head=trial.head, operations=trial.operations, final=final)
    outcome = lost_writes.check(broken)
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "b/k", primary)


@pytest.mark.violates("lost_writes.RULE")
def test_lost_write_fails_despite_missing_dump_of_other_key() -> None:
    history = HistoryBuilder()
    history.write("x")
    history.write("y", key="l")
    trial = history.trial()
    final = tuple(state for state in trial.final if state.key == "k")
    outcome = lost_writes.check(
        type(trial)(head=trial.head, operations=trial.operations, final=final)
    )
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence == (0,)
    assert is_unknown_for(outcome, "b/l", "n1", "n2", "n3")


def test_dump_must_include_n_primaries_if_placements_are_unknown() -> None:
    history = HistoryBuilder()
    history.ends(history.write("x"))
    history.head["placements"] = ()
    assert _verdict(history) is LabVerdict.PASS
    trial = history.trial()
    final = tuple(state for state in trial.final if state.node != "n2")
    outcome = lost_writes.check(
        type(trial)(head=trial.head, operations=trial.operations, final=final)
    )
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "b/k")


def test_lww_buckets_are_skipped() -> None:
    history = HistoryBuilder(mode=LWW)
    history.write("x")
    outcome = lost_writes.check(history.trial())
    assert (outcome.checked, outcome.numbers["keys"]) == (0, 0)


def test_unknown_mode_raises_recording_error() -> None:
    history = HistoryBuilder()
    history.write("x", outcome=OK)
    history.head["modes"] = ()
    with pytest.raises(RecordingError, match="operation 0 uses a mode"):
        lost_writes.check(history.trial())

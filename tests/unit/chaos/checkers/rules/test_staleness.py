"""Stale read detection in sibling and last-write-wins buckets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.recordings.recording import RequestOutcome
from chaos.checkers.rules.staleness import (
    MedianAndMax,
    ReadStaleness,
    check_reads_for_staleness,
    median_and_max,
    reads_in_window,
    staleness_by_side,
    summarize_staleness,
)
from tests.unit.chaos.checkers.by_hand import LWW, MODES, SIBLINGS, ByHand

INFO = RequestOutcome.INFO


def _read_check(story: ByHand, read: int) -> ReadStaleness:
    return next(
        read_check
        for read_check in check_reads_for_staleness(story.operations, MODES)
        if read_check.operation == read
    )


def _missed(story: ByHand, read: int) -> tuple[int, ...]:
    return _read_check(story, read).missed


# ---- siblings


def test_stale_read_reports_missed_writes_and_age() -> None:
    story = ByHand()
    first = story.put("x", 0, 1)
    story.put("y", 2, 3)
    story.put("z", 4, 5)
    read_check = _read_check(story, story.get("x", from_s=7, until_s=8))
    assert read_check.missed == (1, 2)
    assert read_check.behind_s == 4
    assert read_check.newest_write == 2
    assert read_check.since_newest_s == 2
    assert not read_check.shows_newest
    assert first not in read_check.missed


def test_read_of_superseding_value_is_not_stale() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    seen = story.get("x", from_s=2, until_s=3)
    story.put("y", 4, 5, after=seen, outcome=INFO)
    read = story.get("y", from_s=6, until_s=7)
    assert _missed(story, read) == ()


def test_blind_write_does_not_supersede_earlier_write() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    story.put("y", 2, 3)
    assert _missed(story, story.get("y", from_s=4, until_s=5)) == (0,)
    assert _missed(story, story.get("x", "y", from_s=4, until_s=5)) == ()


def test_read_need_not_return_unacknowledged_writes() -> None:
    story = ByHand()
    story.put("late", 0, 5)
    story.put("unknown", 0, 1, outcome=INFO)
    story.put("failed", 0, 1, outcome=RequestOutcome.FAIL)
    assert _missed(story, story.get(from_s=4, until_s=6)) == ()


def test_read_need_not_return_possibly_deleted_value() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    seen = story.get("x", from_s=2, until_s=3)
    story.delete(4, 9, after=seen, outcome=INFO)
    forgotten = story.get(from_s=5, until_s=6)
    beside = story.put("y", 7, 8)
    assert _missed(story, forgotten) == ()
    assert _missed(story, story.get("y", from_s=10, until_s=11)) == ()
    assert _missed(story, story.get(from_s=10, until_s=11)) == (beside,)


def test_read_must_return_write_concurrent_with_delete() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    seen = story.get("x", from_s=2, until_s=3)
    beside = story.put("y", 2, 3)
    story.delete(4, 5, after=seen)
    assert _missed(story, story.get(from_s=6, until_s=7, deleted=True)) == (beside,)


def test_read_of_deleted_value_is_stale() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    seen = story.get("x", from_s=2, until_s=3)
    deletion = story.delete(4, 5, after=seen)
    assert _missed(story, story.get("x", from_s=6, until_s=7)) == (deletion,)


def test_stale_read_reports_both_missed_write_and_missed_delete() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    story.put("y", 2, 3, after=story.get("x", from_s=1.5, until_s=1.6))
    story.delete(4, 5, after=story.get("y", from_s=3.5, until_s=3.6))
    missed = _missed(story, story.get("x", from_s=6, until_s=7))
    assert missed == (2, 4)


# ---- last write wins


def test_read_of_older_lww_value_is_stale() -> None:
    story = ByHand(LWW)
    story.put("x", 0, 1)
    story.put("y", 2, 3)
    assert _missed(story, story.get("x", from_s=4, until_s=5)) == (1,)


def test_either_concurrent_write_may_win_with_lww() -> None:
    story = ByHand(LWW)
    story.put("x", 0, 3)
    story.put("y", 2, 4)
    assert _missed(story, story.get("x", from_s=5, until_s=6)) == ()
    assert _missed(story, story.get("y", from_s=5, until_s=6)) == ()


def test_indeterminate_lww_write_may_take_effect_until_it_is_first_read() -> None:
    story = ByHand(LWW)
    story.put("x", 0, 1, outcome=INFO)
    story.put("y", 2, 3)
    assert _missed(story, story.get("x", from_s=4, until_s=5)) == ()
    story = ByHand(LWW)
    story.put("x", 0, 1, outcome=INFO)
    story.get("x", from_s=1, until_s=1.5)
    later = story.put("y", 2, 3)
    assert _missed(story, story.get("x", from_s=4, until_s=5)) == (later,)


def test_empty_lww_read_is_fresh_only_if_delete_may_have_won() -> None:
    story = ByHand(LWW)
    story.put("x", 0, 1)
    story.delete(2, 3)
    assert _missed(story, story.get(from_s=4, until_s=5, deleted=True)) == ()
    later = story.put("y", 4, 5)
    assert _missed(story, story.get(from_s=6, until_s=7, deleted=True)) == (later,)
    assert _missed(story, story.get("x", from_s=8, until_s=9)) == (1, later)


def test_empty_lww_read_after_acknowledged_write_is_stale() -> None:
    story = ByHand(LWW)
    story.put("x", 0, 1)
    assert _missed(story, story.get(from_s=2, until_s=3)) == (0,)


# ---- sums


def test_only_successful_reads_are_counted() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    story.get(from_s=2, until_s=3, outcome=RequestOutcome.FAIL)
    assert check_reads_for_staleness(story.operations, MODES) == ()


def test_staleness_is_grouped_by_mode_and_client_location_within_window() -> None:
    story = ByHand()
    story.put("x", 0, 1)
    story.get("x", from_s=2, until_s=3, side="A")
    story.get(from_s=4, until_s=5, side="B")
    story.get("x", from_s=6, until_s=7, side="B")
    seen = check_reads_for_staleness(story.operations, MODES)
    sums = staleness_by_side(seen)
    assert list(sums) == [(SIBLINGS.name, "A"), (SIBLINGS.name, "B")]
    assert sums[SIBLINGS.name, "A"].percent == 0
    assert sums[SIBLINGS.name, "B"].percent == 50
    assert sums[SIBLINGS.name, "B"].behind_s.maximum == 3
    assert summarize_staleness(reads_in_window(seen, 4, 6)).percent == 100
    assert summarize_staleness(()).percent == 0


@pytest.mark.parametrize(
    ("numbers", "expected"),
    [
        ((), MedianAndMax(0, 0)),
        ((7,), MedianAndMax(7, 7)),
        (range(1, 101), MedianAndMax(50, 100)),
    ],
)
def test_median_and_max_return_observed_values(
    numbers: tuple[float, ...], expected: MedianAndMax
) -> None:
    assert median_and_max(numbers) == expected


# ---- against a store that cannot be stale


@given(st.data())
def test_reads_of_a_single_copy_are_never_stale(data: st.DataObject) -> None:
    mode = data.draw(st.sampled_from(MODES))
    story = ByHand(mode)
    held: set[str] = set()
    contexts: dict[int, frozenset[str]] = {}
    for now_s in range(data.draw(st.integers(0, 12))):
        past = data.draw(st.sampled_from([None, *contexts]))
        covered = contexts.get(-1 if past is None else past, frozenset())
        action = data.draw(st.sampled_from(("get", "put", "delete")))
        if action == "get":
            read = story.get(*sorted(held), from_s=now_s, until_s=now_s + 0.5)
            contexts[read] = frozenset(held)
            continue
        lost = data.draw(st.booleans())
        outcome = INFO if lost else RequestOutcome.OK
        if action == "put":
            story.put(f"v{now_s}", now_s, now_s + 0.5, after=past, outcome=outcome)
        else:
            story.delete(now_s, now_s + 0.5, after=past, outcome=outcome)
        if lost and data.draw(st.booleans()):
            continue
        gone = held if mode is LWW or (action == "delete" and past is None) else covered
        held = held - gone
        if action == "put":
            held.add(f"v{now_s}")
    assert [
        read_check
        for read_check in check_reads_for_staleness(story.operations, MODES)
        if read_check.missed
    ] == []

"""Session guarantees: read-your-writes and monotonic reads."""

import pytest

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import RequestOutcome
from chaos.checkers.rules.sessions import Guarantee, find_violations
from tests.unit.chaos.checkers.by_hand import LWW, MODES, SIBLINGS, ByHand

OWN, SEEN = Guarantee.READ_YOUR_WRITES, Guarantee.MONOTONIC_READS
both_kinds = pytest.mark.parametrize("mode", MODES, ids=lambda mode: str(mode.conflicts))


def _found(story: ByHand) -> list[tuple[Guarantee, int, tuple[int, ...]]]:
    return [
        (violation.guarantee, violation.read, violation.missed)
        for violation in find_violations(story.operations, MODES).violations
    ]


@both_kinds
def test_read_your_writes_violation_is_detected(mode: ConsistencyMode) -> None:
    story = ByHand(mode)
    write = story.put("x", 0, 1, by="c1")
    read = story.get(from_s=2, until_s=3, by="c1")
    story.get(from_s=2, until_s=3, by="c2")
    assert _found(story) == [(OWN, read, (write,))]


@both_kinds
def test_monotonic_reads_violation_is_detected(mode: ConsistencyMode) -> None:
    story = ByHand(mode)
    write = story.put("x", 0, 1, by="c1")
    story.get("x", from_s=0, until_s=1, by="c2")
    read = story.get(from_s=2, until_s=3, by="c2")
    story.get(from_s=2, until_s=3, by="c3")
    assert _found(story) == [(SEEN, read, (write,))]


@both_kinds
def test_superseding_value_satisfies_read_your_writes(mode: ConsistencyMode) -> None:
    story = ByHand(mode)
    story.put("x", 0, 1, by="c1")
    seen = story.get("x", from_s=2, until_s=3, by="c1")
    story.put("y", 4, 5, by="c2", after=seen)
    story.get("y", from_s=6, until_s=7, by="c1")
    assert _found(story) == []


def test_unacknowledged_and_later_writes_are_not_expected() -> None:
    story = ByHand()
    story.put("x", 0, 1, by="c1", outcome=RequestOutcome.INFO)
    story.get(from_s=2, until_s=3, by="c1")
    story.put("y", 4, 5, by="c1")
    assert _found(story) == []


def test_monotonic_reads_apply_to_indeterminate_write_once_it_is_read() -> None:
    story = ByHand()
    write = story.put("x", 0, 1, by="c1", outcome=RequestOutcome.INFO)
    story.get("x", from_s=2, until_s=3, by="c2")
    read = story.get(from_s=4, until_s=5, by="c2")
    assert _found(story) == [(SEEN, read, (write,))]


def test_monotonic_reads_apply_to_values_returned_by_put() -> None:
    story = ByHand()
    story.put("x", 0, 1, by="c1")
    story.put("y", 2, 3, by="c2", shown=("x", "y"))
    read = story.get("y", from_s=4, until_s=5, by="c2")
    assert _found(story) == [(SEEN, read, (0,))]


def test_reading_earlier_lww_value_again_violates_monotonic_reads() -> None:
    story = ByHand(LWW)
    story.put("x", 0, 9, by="c1")
    story.put("y", 0, 9, by="c2")
    story.get("x", from_s=1, until_s=2, by="c3")
    story.get("y", from_s=3, until_s=4, by="c3")
    read = story.get("x", from_s=5, until_s=6, by="c3")
    assert _found(story) == [(SEEN, read, (1,))]


def test_lww_recovery_after_stale_read_is_not_second_violation() -> None:
    story = ByHand(LWW)
    story.put("x", 0, 1, by="c1")
    story.put("y", 2, 3, by="c1")
    story.get("y", from_s=4, until_s=5, by="c3")
    stale = story.get("x", from_s=6, until_s=7, by="c3")
    story.get("y", from_s=8, until_s=9, by="c3")
    assert _found(story) == [(SEEN, stale, (1,))]


def test_resolving_siblings_is_not_violation() -> None:
    story = ByHand()
    story.put("x", 0, 1, by="c1")
    story.put("y", 0, 1, by="c2")
    both = story.get("x", "y", from_s=2, until_s=3, by="c3")
    story.put("z", 4, 5, by="c3", after=both)
    story.get("z", from_s=6, until_s=7, by="c3")
    assert _found(story) == []


def test_violations_are_counted_per_mode() -> None:
    story = ByHand()
    story.put("x", 0, 1, by="c1")
    story.get(from_s=2, until_s=3, by="c1")
    story.get("x", from_s=4, until_s=5, by="c1")
    found = find_violations(story.operations, MODES)
    assert found.reads == {SIBLINGS.name: 2}
    assert found.percent(SIBLINGS.name, OWN) == 50
    assert found.percent(SIBLINGS.name, SEEN) == 0
    assert found.percent("another mode", OWN) == 0

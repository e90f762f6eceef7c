import math

import pytest

from tests.simulation.support.checks import Outcome, Read, Write
from tests.simulation.swarm.cluster.last_write_wins_checks import check_newest

OK, FAIL, INFO = Outcome.ACKNOWLEDGED, Outcome.FAILED, Outcome.UNKNOWN


def write(value, when, saw="", *, stamp=None, outcome=OK, deletes=False):
    """A write that went on from `when` for half a second, dated by a clock that was right."""
    return Write(
        key="k",
        value=value,
        saw=frozenset(saw.split()),
        outcome=outcome,
        deletes=deletes,
        began_s=when,
        ended_s=math.inf if outcome is INFO else when + 0.5,
        stamp_ms=when * 1000 if stamp is None else stamp,
    )


def delete(name, when, saw="", **options):
    return write(name, when, saw, deletes=True, **options)


def rules(writes, shown, kept=None, reads=(), **options):
    """The rules broken, each with the value (or first word) that it names."""
    violations = check_newest(
        writes,
        [Read(key="k", values=frozenset(read.split())) for read in reads],
        {"k": (shown if kept is None else kept).split()},
        {"k": shown.split()},
        **options,
    )
    return [(violation.rule, violation.text.split()[0]) for violation in violations]


@pytest.mark.parametrize(
    ("writes", "shown"),
    [
        ([], ""),
        ([write("a", 1)], "a"),
        ([write("a", 1), write("b", 2, "a")], "b"),
        ([write("a", 1), write("b", 2)], "b"),
        ([write("a", 1), delete("d", 2, "a")], ""),
        ([write("a", 1), delete("d", 2, "a"), write("b", 3)], "b"),
        ([write("a", 1), delete("d", 2, "a", outcome=FAIL)], "a"),
        ([write("a", 1), delete("d", 2, "a", outcome=INFO)], "a"),
        ([write("a", 1), delete("d", 2, "a", outcome=INFO)], ""),
        ([write("a", 1), write("b", 2, "a", outcome=INFO)], "a"),
    ],
)
def test_valid_history_passes(writes, shown):
    assert rules(writes, shown) == []


@pytest.mark.parametrize("shown", ["a", "b"])
def test_either_concurrent_write_may_win(shown):
    assert rules([write("a", 1), write("b", 1.2)], shown) == []


def test_later_write_may_win_despite_slow_clock():
    assert rules([write("a", 1), write("b", 2, stamp=500)], "b") == []


def test_write_with_fast_clock_may_beat_later_blind_write():
    assert rules([write("a", 1, stamp=9000), write("b", 2)], "a") == []


def test_timestamp_may_be_raised_above_replaced_value():
    """c replaced a, whose clock was fast, and so wins over b."""
    writes = [write("a", 1, stamp=9000), write("c", 2, "a"), write("b", 3)]
    assert rules(writes, "c") == []


def test_older_write_may_win_if_newest_was_replaced():
    writes = [write("a", 1, stamp=2000), write("b", 2, stamp=9000), write("c", 3, "b", stamp=1000)]
    assert rules(writes, "a") == []


def test_replaced_value_must_not_reappear_regardless_of_timestamps():
    writes = [write("a", 1, stamp=9000), write("b", 2, "a")]
    assert rules(writes, "a") == [("resurrected", "a")]
    assert rules([write("a", 1, stamp=9000), delete("d", 2, "a")], "a") == [("resurrected", "a")]


def test_replaced_value_must_not_remain_as_hidden_sibling():
    assert rules([write("a", 1), write("b", 2, "a")], "b", kept="a b") == [("resurrected", "a")]


def test_observed_unknown_write_supersedes_its_predecessor():
    writes = [write("a", 1), write("b", 2, "a", outcome=INFO)]
    assert rules(writes, "a", reads=["b"]) == [("resurrected", "a")]


def test_older_write_must_not_beat_later_write_with_correct_clocks():
    assert rules([write("a", 1), write("b", 2)], "a", kept="a b") == [("lost", "b")]


def test_older_write_must_not_beat_later_delete():
    assert rules([write("a", 1), delete("d", 2)], "a") == [("lost", "d")]


def test_key_may_be_empty_only_after_delete():
    assert rules([write("a", 1)], "") == [("lost", "a")]
    assert rules([write("a", 1), delete("d", 2, outcome=FAIL)], "") == [("lost", "a")]


def test_older_delete_must_not_remove_later_write():
    assert rules([delete("d", 1), write("a", 2)], "") == [("lost", "a")]


def test_failed_and_unwritten_values_must_not_be_visible():
    assert rules([write("a", 1), write("b", 2, outcome=FAIL)], "b") == [("failed", "b")]
    assert rules([write("a", 1)], "z") == [("stranger", "z")]


@pytest.mark.parametrize(
    ("last", "with_siblings", "broken"),
    [
        (delete("d", 3, "b"), ["k"], []),
        (delete("d", 3, "b"), [], [("lost", "b")]),
        (delete("d", 3), ["k"], [("lost", "b")]),
        (delete("d", 3, "b", outcome=FAIL), ["k"], [("lost", "b")]),
    ],
)
def test_visibility_of_older_sibling_after_newer_one_is_deleted(last, with_siblings, broken):
    writes = [write("a", 1), write("b", 2), last]
    assert rules(writes, "a", changing=["k"], with_siblings=with_siblings) == broken

"""What the demo's page counts, and the commands that it shows."""

import math
import shlex
import tracemalloc

import pytest

from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.demo.page.key import VALUE_CHARACTERS_MAX, DemoRequest, shorten_value
from chaos.demo.page.score import (
    OPERATIONS_KEPT,
    PLOT_WINDOW_S,
    RecentOperations,
    RequestCounts,
    Scoreboard,
)

REFUSED = RequestCounts(refused=True, predicted=True, reads=False, stale=False)


def record(history, at_s, until_s=None, **fields):
    """An operation whose index is its start. It is a write if it has `written`."""
    names = dict.fromkeys(["workload", "mode", "client", "side", "node", "bucket", "key"], "")
    operation = Operation(
        index=at_s,
        action=Action.PUT if "written" in fields else Action.GET,
        intended_s=at_s,
        invoked_s=at_s,
        returned_s=until_s or at_s + 0.5,
        **{**names, "outcome": RequestOutcome.OK, **fields},
    )
    history.record(operation)
    return operation


def is_stale(history, at_s, *shown, until_s=None):
    return history.is_stale(record(history, at_s, until_s, shown=shown))


def write_in_turn(history, times):
    for at_s in times:
        record(history, at_s, written=str(at_s), shown=(str(at_s),), based_on=at_s - 1)


@pytest.mark.parametrize(
    ("shown", "expected"),
    [("", True), ("milk", True), ("tea", True), ("milk tea", False), ("merged", False)],
)
def test_read_must_return_each_sibling_or_a_value_that_supersedes_it(shown, expected):
    history = RecentOperations()
    record(history, 1, written="milk")
    record(history, 2, written="tea", shown=("milk", "tea"))
    record(history, 4, written="merged", based_on=2)
    assert is_stale(history, 3, *shown.split(), until_s=5) == expected


def test_read_need_not_return_write_acknowledged_after_it_began():
    history = RecentOperations()
    record(history, 1, math.inf, written="milk", outcome=RequestOutcome.INFO)
    assert not is_stale(history, 2)
    record(history, 1, 3.5, written="milk")
    assert not is_stale(history, 3, until_s=4)
    assert is_stale(history, 4)


def test_key_history_bounds_memory_without_false_stale_reads():
    history = RecentOperations()
    record(history, 0, 150.7, written="slow")
    record(history, 1, shown=("slow",))
    write_in_turn(history, range(2, 151))
    assert is_stale(history, 151, "150") is None  # the operations that replaced "slow" are dropped
    assert not is_stale(history, 10, "9", until_s=152)
    assert is_stale(history, 153, "149")
    tracemalloc.start()
    write_in_turn(history, range(200, 5000))
    used_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert used_bytes < 2000 * OPERATIONS_KEPT


def test_requests_sent_before_reset_are_plotted_but_excluded_from_totals():
    score = Scoreboard()
    score.add("n1", 100.1, REFUSED)
    score.reset_totals(100.5)
    for node, sent_s in ("n1", 100.4), ("n2", 100.6), ("n3", 100.7):
        score.add(node, sent_s, REFUSED)
    assert score.total(["n1", "n2"]) == dict.fromkeys(
        ["requests", "refused", "predicted", "predictable"], 1
    )
    assert [second["refused"] for second in score.counts_by_second(["n1", "n2"], 102)[-3:]] == [
        0,
        3,
        0,
    ]


def test_total_since_last_fault_includes_requests_before_detection():
    score = Scoreboard()
    score.add("n1", 99, REFUSED)
    score.record_change(100)
    score.add("n1", 99.5, REFUSED)
    score.add("n1", 101, REFUSED)
    score.reset_totals(102)
    score.add("n1", 103, REFUSED)
    assert (score.total_since_change(["n1"])["refused"], score.total(["n1"])["refused"]) == (2, 1)


def test_only_the_plotted_seconds_are_kept():
    score = Scoreboard()
    for second in range(3 * PLOT_WINDOW_S + 1):
        score.add("n1", second, REFUSED)
    assert all(score.counts_by_second(["n1"], 3 * PLOT_WINDOW_S))
    assert not any(score.counts_by_second(["n1"], 2 * PLOT_WINDOW_S))


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ("it's $(date)", ["b", "k", "it's $(date)", "--node", "n1"]),
        ("--help", ["--node", "n1", "--", "b", "k", "--help"]),
    ],
)
def test_displayed_command_passes_value_as_one_argument(value, words):
    request = DemoRequest(bucket="b", key="k", action="put", node="n1", value=value)
    assert shlex.split(request.command) == ["dynamo", "put", *words]


def test_a_long_or_binary_value_is_shown_as_short_text():
    assert shorten_value("🥛".encode() * 1000) == "🥛" * VALUE_CHARACTERS_MAX + "…"
    assert shorten_value(b"a\xff") == "a\ufffd"

"""What the demo's page counts, and the commands that it shows."""

import shlex

import pytest

from chaos.demo.page.key import SHOWN_CHARACTERS_MAX, KeyRequest, text_of
from chaos.demo.page.score import PLOT_WINDOW_S, WRITES_KEPT, Result, Score, Writes

REFUSED = Result(refused=True, predicted=True, reads=False, stale=False)


def written(writes, number, shown=()):
    value = writes.begin(number, shown)
    writes.acknowledge(number)
    return value


def test_a_read_is_stale_unless_it_shows_each_sibling_or_what_replaced_it():
    writes = Writes()
    milk, tea = written(writes, 1), written(writes, 2)
    expected = writes.acknowledged()
    merged = written(writes, 3, milk + tea)
    reads = [], milk, tea, milk + tea, merged
    assert [writes.is_stale(expected, shown) for shown in reads] == [True, True, True, False, False]


def test_a_read_may_miss_a_write_that_was_not_acknowledged_when_it_was_sent():
    writes = Writes()
    writes.begin(1, ())
    expected = writes.acknowledged()
    writes.acknowledge(1)
    assert not writes.is_stale(expected, [])
    assert writes.is_stale(writes.acknowledged(), [])


def test_values_stay_small_and_that_makes_no_slow_read_stale():
    writes = Writes()
    value = written(writes, 0)
    expected = writes.acknowledged()
    for number in range(1, 200):
        value = written(writes, number, value)
    assert len(value) == WRITES_KEPT
    assert not writes.is_stale(expected, value)


def test_a_request_from_before_a_restart_is_plotted_but_not_in_the_totals():
    score = Score()
    score.add("n1", 100.1, REFUSED)
    score.restart(100.5)
    for node, sent_s in ("n1", 100.4), ("n2", 100.6), ("n3", 100.7):
        score.add(node, sent_s, REFUSED)
    assert score.total(["n1", "n2"]) == {"requests": 1, "refused": 1, "predicted": 1}
    assert [second["refused"] for second in score.seconds(["n1", "n2"], 102)[-3:]] == [0, 3, 0]


def test_only_the_plotted_seconds_are_kept():
    score = Score()
    for second in range(3 * PLOT_WINDOW_S + 1):
        score.add("n1", second, REFUSED)
    assert all(score.seconds(["n1"], 3 * PLOT_WINDOW_S))
    assert not any(score.seconds(["n1"], 2 * PLOT_WINDOW_S))


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ("it's $(date)", ["b", "k", "it's $(date)", "--node", "n1"]),
        ("--help", ["--node", "n1", "--", "b", "k", "--help"]),
    ],
)
def test_a_value_stays_one_argument_of_the_shown_command(value, words):
    assert shlex.split(KeyRequest("b", "k", "put", "n1", value).command) == [
        "dynamo",
        "put",
        *words,
    ]


def test_a_long_or_binary_value_is_shown_as_short_text():
    assert text_of("🥛".encode() * 1000) == "🥛" * SHOWN_CHARACTERS_MAX + "…"
    assert text_of(b"a\xff") == "a\ufffd"

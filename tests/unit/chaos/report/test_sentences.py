"""The sentences and tables that the report makes from fields."""

import pytest

from chaos.checkers.findings import Measurement, Unknown, collect_findings, make_observation
from chaos.checkers.outcomes import Breach, Rule
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action
from chaos.experiments.measurements.availability import measure_availability
from chaos.report.sentences import (
    describe_availability,
    describe_comparison,
    describe_findings,
    describe_outcome,
)
from chaos.report.tables import format_table
from tests.unit.chaos.experiments.recordings import Cut

RULE = Rule("nothing is lost", "write", is_safety=True, needs_cases=True)
GONE = [Breach(f"#{number} is gone") for number in range(5)]

GET = Action.GET
STRICT = ConsistencyMode(r=2, w=2, sloppy=False)
KNOWN = [12.0 + 0.5 * i for i in range(10)]


@pytest.mark.parametrize(
    ("outcome", "sentence"),
    [
        (RULE.judge(None, 2911), "2,911 writes checked"),
        (
            RULE.judge(None, 1, {"keys": 1, "took_s": 2.04}),
            "1 write checked (keys: 1, took: 2.0 s)",
        ),
        (RULE.judge(None), "no write was available to check"),
        (
            RULE.judge(None, 9, breaches=GONE[:1], unknown="k is unread"),
            "1 violation in 9 writes: #0 is gone; k is unread",
        ),
        (
            RULE.judge(None, 9, breaches=GONE),
            "5 violations in 9 writes: #0 is gone; #1 is gone; #2 is gone; and 2 more",
        ),
        (Rule("quick").judge(None, numbers={"p99_ms": None}, remark="idle"), "p99: -; idle"),
    ],
)
def test_describe_outcome(outcome, sentence):
    assert describe_outcome(outcome) == sentence


def test_template_formats_values_with_units():
    template = "{node} took {took_ms} for {reads:read}, and lost {lost_percent:with}."
    values = {"node": "{n1}", "reads": 1, "lost_percent": {"R=1": 2.5, "R=2": 0}}
    found = collect_findings([Measurement("took_ms", 12.34), make_observation(template, **values)])
    assert (
        describe_findings(found)
        == "{n1} took 12.3 ms for 1 read, and lost 2.5% with R=1 and 0% with R=2."
    )


def test_comparison_shows_measured_and_predicted_values():
    figure = Measurement("reads_answered_percent", 96.9, 100, 3, group="strict 3/2/2")
    assert describe_comparison(figure) == (
        "reads answered, strict 3/2/2",
        "measured 96.9%, predicted 100%, tolerance 3",
    )


def test_table_has_units_in_headings_and_blank_missing_values():
    records = [
        {"mode": "a", "p99_ms": 0, "stale": (12.5, 8)},
        {"mode": "b", "p99_ms": None, "stale": (None, 0)},
    ]
    table = format_table("", "", records, "{}% of {}")
    assert table.columns == ("mode", "p99, ms", "stale")
    assert table.rows == (("a", "0", "12.5% of 8"), ("b", "", ""))


def test_availability_description_reports_worst_case() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, KNOWN)
    cut.asks("B", GET, KNOWN, answered=False)
    words = describe_availability(measure_availability([cut.trial()]))
    assert "on side A, all requests succeeded with strict 3/2/2" in words
    assert f"On side B, the lowest success rate was 0/{len(KNOWN)} reads with strict 3/2/2" in words


def test_availability_description_reports_largest_deviation() -> None:
    cut = Cut(mode=STRICT)
    cut.asks("A", GET, KNOWN[:9])
    cut.asks("A", GET, KNOWN[9:], answered=False)
    assert "10.0 percentage points" in describe_availability(measure_availability([cut.trial()]))


def test_availability_description_without_measurements() -> None:
    assert describe_availability(()) == "No requests were sent after the fault was detected."


def test_missing_count_is_not_reported_as_zero() -> None:
    found = collect_findings([make_observation("It held {held:hint}.", held=None)])
    assert describe_findings(found) == "Not known: held, because the run produced no data for it."


def test_only_the_sentence_with_an_unknown_value_is_replaced() -> None:
    template = "It sent {sent:hint}. They were delivered in {delivery_time_s}."
    observation = make_observation(template, sent=2, delivery_time_s=Unknown("n1 was silent"))
    assert describe_findings(collect_findings([observation])) == (
        "It sent 2 hints. Not known: delivery time, because n1 was silent."
    )

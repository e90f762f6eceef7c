"""The verdict on the terminal and in a log."""

import msgspec
import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Recording
from tests.unit.chaos.report.synthetic import judgement_of, recording_of
from tests.unit.chaos.report.terminal_output import printed


@pytest.fixture(scope="module")
def recording() -> Recording:
    return recording_of(("refuse", "drop"), rate=300)[0]


@pytest.mark.parametrize("details", [False, True])
def test_log_output_is_plain_and_fits_80_columns(recording: Recording, details: bool) -> None:
    lines = printed(recording, judgement_of(recording), details=details)
    assert lines[0] == "✔ PASS Half split: AP or CP is a choice of each request"
    assert max(map(len, lines)) <= 80
    assert not any("\x1b" in line or "│" in line for line in lines)
    assert lines[-2:] == [
        "report  /runs/half-split/7/report.html",
        "rerun   python -m chaos run half-split --seed 7",
    ]


def test_terminal_output_has_80_column_frame(recording: Recording) -> None:
    lines = printed(recording, judgement_of(recording), terminal=True)
    assert lines[0].startswith("╭─ ✔ PASS Half split")
    assert {len(line) for line in lines[:-2]} == {80}


def test_output_lists_rules_measurements_and_predictions(recording: Recording) -> None:
    lines = [
        " ".join(line.split()) for line in printed(recording, judgement_of(recording), details=True)
    ]
    assert "✔ no acknowledged write is lost" in lines
    assert "✔ p99 before the nodes knew 1,012 ms 1,000 ms +12" in lines
    assert "✘ reconnects a second (drop) 31 20 +11" in lines
    assert any(line.startswith("strict 3/2/2 240/390 (234) 234/390 (234)") for line in lines)
    assert any(line.startswith("strict 3/1/1 83/390 (113) ✘") for line in lines)


def test_sparkline_drops_when_requests_fail(recording: Recording) -> None:
    lines = printed(recording, judgement_of(recording), details=True)
    begin = lines.index("Successful requests over time, refuse")
    strict, sloppy = lines[begin + 1].split("  ")[1], lines[begin + 2].split("  ")[1]
    assert set(sloppy.strip()) == {"█"}
    assert strict[:8] == "█" * 8
    assert "█" not in strict[8:24]


def test_failed_rules_come_first_and_markup_is_escaped(recording: Recording) -> None:
    outcomes = (
        RuleOutcome(rule="calm", verdict=LabVerdict.PASS, remark="well"),
        RuleOutcome(rule="[red]kept[/nonsense]", verdict=LabVerdict.FAIL, remark="gone\x1b[2J\x07"),
    )
    judgement = msgspec.structs.replace(
        judgement_of(recording, LabVerdict.FAIL), findings=Findings(rules=outcomes)
    )
    lines = printed(recording, judgement, details=True)
    assert lines[0].startswith("✘ FAIL")
    broken = next(place for place, line in enumerate(lines) if "[red]kept[/nonsense]" in line)
    assert broken < next(place for place, line in enumerate(lines) if "calm" in line)
    assert not {"\x1b", "\x07"} & set("".join(lines))


def test_summary_counts_held_rules_and_lists_only_failures_and_headlines(
    recording: Recording,
) -> None:
    outcomes = (
        Rule("rule-held", "read").judge(None, 3),
        Rule("rule-headline", "read").judge(None, 3),
        Rule("rule-violated", "read").judge(None, 3, holds=False),
        Rule("rule-unknown", "read").judge(None, 3, unknown="a node did not respond"),
    )
    skipped = tuple(Rule(name, "read").judge(None, 0) for name in ("rule-held", "rule-empty"))
    judgement = msgspec.structs.replace(
        judgement_of(recording),
        findings=Findings(rules=outcomes, skipped_rules=skipped),
        headline_rules=("rule-headline",),
    )
    output = "\n".join(printed(recording, judgement))
    assert [one.rule for one in outcomes if one.rule not in output] == ["rule-held"]
    assert "2 invariants held, and 1 had nothing to check" in output
    assert "rule-empty" in "".join(printed(recording, judgement, details=True))


def test_empty_run_prints_verdict(recording: Recording) -> None:
    empty = msgspec.structs.replace(recording, trials=())
    judgement = msgspec.structs.replace(
        judgement_of(recording, LabVerdict.INVALID), findings=Findings()
    )
    lines = printed(empty, judgement)
    assert lines[0].startswith("⚠ INVALID")
    assert any("no invariants were checked" in line for line in lines)

"""The JSON summary and the JUnit report."""

import json
from xml.etree import ElementTree

import msgspec
import pytest

from chaos.checkers.findings import (
    Availability,
    Findings,
    Measurement,
    RunJudgement,
    make_observation,
)
from chaos.checkers.outcomes import Breach, LabVerdict, Rule, RuleOutcome
from chaos.report.export import encode_junit, encode_summary
from tests.unit.chaos.report.synthetic import judgement_of, recording_of

RECORDING, _ = recording_of(rate=5)


def judged(verdict: LabVerdict, *rules: RuleOutcome, measured: float = 41.0) -> RunJudgement:
    figures = (
        Measurement(name="answered_percent", measured=measured, predicted=40.0, tolerance=3.0),
        Measurement(name="only_measured", measured=1.0),
        Measurement(name="held_to_nothing", measured=1.0, predicted=9.0),
    )
    shares = (
        Availability(
            trial="t", mode="strict 3/2/2", side="A", action="read", measured=40, requests=200
        ),
        Availability(
            trial="t",
            mode="strict 3/2/2",
            side="B",
            action="read",
            measured=40,
            predicted=measured,
            requests=200,
        ),
    )
    findings = Findings(
        observations=(make_observation("So it was."),),
        rules=rules,
        measurements=figures,
        availability=shares,
    )
    return msgspec.structs.replace(judgement_of(RECORDING, verdict), findings=findings)


def suite_of(judgement: RunJudgement) -> ElementTree.Element:
    return ElementTree.fromstring(encode_junit(judgement))


def counts(suite: ElementTree.Element) -> tuple[int, ...]:
    """Tests, failures, errors and skipped ones as the head says; the cases must agree."""
    names = ("failure", "error", "skipped")
    found = (len(suite.findall("testcase")), *(len(suite.findall(f".//{one}")) for one in names))
    declared = tuple(int(suite.attrib[one]) for one in ("tests", "failures", "errors", "skipped"))
    assert found == declared
    return declared


def test_junit_has_test_cases_for_overall_result_and_each_check() -> None:
    suite = suite_of(
        judged(LabVerdict.PASS, RuleOutcome(rule="r", verdict=LabVerdict.PASS, remark="s"))
    )
    assert counts(suite) == (4, 0, 0, 0)
    assert [case.attrib["name"] for case in suite.findall("testcase")] == [
        "verdict",
        "r",
        "answered",
        "availability of strict 3/2/2, side B, reads",
    ]


def test_junit_reports_failures_with_messages() -> None:
    broken = RuleOutcome(rule="kept", verdict=LabVerdict.FAIL, remark="#7 is gone.", trial="drop")
    suite = suite_of(judged(LabVerdict.FAIL, broken, measured=50.0))
    assert counts(suite) == (4, 4, 0, 0)
    case = suite.find("testcase[@name='kept']")
    assert case is not None
    assert case.attrib["classname"] == "chaos.half-split.drop"
    assert case[0].attrib["message"] == "#7 is gone."


def test_junit_reports_invalid_run_as_error_and_skips_predictions() -> None:
    suite = suite_of(judged(LabVerdict.INVALID, measured=50.0))
    assert counts(suite) == (3, 0, 1, 2)


@pytest.mark.parametrize("verdict", [LabVerdict.PASS, LabVerdict.FAIL, LabVerdict.INVALID])
def test_junit_without_findings_follows_verdict(verdict: LabVerdict) -> None:
    judgement = msgspec.structs.replace(judged(verdict), findings=Findings())
    green = counts(suite_of(judgement))[1:3] == (0, 0)
    assert green == (verdict is LabVerdict.PASS)


def test_junit_handles_invalid_xml_characters() -> None:
    text = "\x00\x1b[31m\ud800<&>\"'"
    suite = suite_of(
        judged(LabVerdict.FAIL, RuleOutcome(rule=text, verdict=LabVerdict.FAIL, remark=text))
    )
    assert counts(suite)[0] == 4


def test_summary_round_trip() -> None:
    judgement = judgement_of(RECORDING)
    decoded = msgspec.json.decode(encode_summary(judgement), type=RunJudgement)
    assert json.loads(msgspec.json.encode(decoded)) == json.loads(msgspec.json.encode(judgement))


def test_summary_field_names_are_stable():
    broken = Rule("kept", "write").judge(None, 2, breaches=[Breach("#7 is gone")])
    judgement = judgement_of(RECORDING)
    findings = msgspec.structs.replace(judgement.findings, rules=(broken,))
    found = json.loads(encode_summary(msgspec.structs.replace(judgement, findings=findings)))[
        "findings"
    ]
    [rule], figure, [table] = found["rules"], found["figures"][0], found["tables"]
    assert rule.keys() >= {"rule", "verdict", "said", "take", "evidence", "is_safety"}
    assert (rule["checked"], rule["breached"], rule["breaches"]) == (2, 1, [{"said": "#7 is gone"}])
    assert (figure["label"], figure["unit"], figure["take"]) == ("replicas alike after", "s", "")
    assert (table["columns"], table["rows"][0]) == (["what", "took, ms"], ["cut", "14.2"])
    assert all([found["observed"], table["said"], found["lanes"][0]["said"]])


def test_summary_reports_exceeded_limit_as_one_violation():
    slow = Rule("quick").judge(None, numbers={"p99_ms": 70}, holds=False)
    [rule] = json.loads(encode_summary(judged(LabVerdict.FAIL, slow)))["findings"]["rules"]
    assert (rule["breached"], rule["breaches"]) == (1, [{"said": rule["said"]}])


def test_rule_is_identified_by_its_id_and_described_by_its_statement() -> None:
    judgement = judged(LabVerdict.PASS, Rule("stable", "read", statement="exact").judge(None, 1))
    [rule] = json.loads(encode_summary(judgement))["findings"]["rules"]
    assert (rule["rule"], rule["statement"]) == ("stable", "exact")
    assert "exact" in suite_of(judgement).findtext("testcase[@name='stable']/system-out")


def test_rule_that_examined_nothing_is_exported_as_skipped() -> None:
    findings = Findings(skipped_rules=(Rule("fresh", "read").judge(None, 0),))
    judgement = msgspec.structs.replace(judged(LabVerdict.PASS), findings=findings)
    [rule] = json.loads(encode_summary(judgement))["findings"]["skipped_rules"]
    assert (rule["rule"], rule["verdict"]) == ("fresh", "skipped")
    assert counts(suite_of(judgement)) == (2, 0, 0, 1)

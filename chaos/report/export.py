"""Exports a run's results for programs, as JSON and as JUnit XML for CI servers."""

from collections.abc import Iterator
from xml.etree import ElementTree

import msgspec
from msgspec.structs import astuple

from chaos.checkers.findings import RunJudgement
from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.report.sentences import describe_comparison, describe_findings, describe_outcome
from chaos.report.tables import format_table
from chaos.report.words import label_of, make_headline, make_printable, unit_of


def encode_summary(judgement: RunJudgement) -> bytes:
    """The whole judgement as indented JSON, with the report's sentences and labels added."""
    summary = msgspec.to_builtins(judgement, enc_hook=float)  # the hook converts a `Percentage`
    found = judgement.findings
    encoded = summary["findings"]
    encoded["observed"] = describe_findings(found)
    rules = (*encoded["rules"], *encoded["skipped_rules"])
    for fields, outcome in zip(rules, (*found.rules, *found.skipped_rules), strict=True):
        fields["said"] = describe_outcome(outcome)
        if outcome.verdict is LabVerdict.FAIL and not outcome.breaches:  # a number beyond its limit
            fields["breaches"] = [{"said": fields["said"]}]
        fields["breached"] = len(fields["breaches"])
    for fields, figure in zip(encoded["figures"], found.measurements, strict=True):
        fields.update(label=label_of(figure), unit=unit_of(figure))
    for fields, table in zip(encoded["tables"], found.tables, strict=True):
        *_, fields["columns"], fields["rows"] = format_table(*astuple(table))
    return msgspec.json.format(msgspec.json.encode(summary), indent=1) + b"\n"


def encode_junit(judgement: RunJudgement) -> bytes:
    """Encode one test case for the result, and one for each rule and checked prediction.

    FAIL becomes a failure and INVALID an error. If the whole run is invalid, its failing cases
    are marked as skipped, since nothing may be concluded from them. So are the rules that had
    nothing to examine.
    """
    cases = list(_cases(judgement))
    suite = ElementTree.Element(
        "testsuite",
        name=make_printable(f"chaos {judgement.experiment}"),
        tests=str(len(cases)),
        failures=str(sum(_is_failure(case, judgement) for case in cases)),
        errors=str(sum(case.verdict is LabVerdict.INVALID for case in cases)),
        skipped=str(sum(_is_skipped(case, judgement) for case in cases)),
        timestamp=make_printable(judgement.started_at),
    )
    properties = ElementTree.SubElement(suite, "properties")
    facts = {"seed": str(judgement.seed), "command": judgement.command, **judgement.versions}
    facts |= {"simulated": "true"} if judgement.simulated else {}
    for name, value in facts.items():
        ElementTree.SubElement(
            properties, "property", name=make_printable(name), value=make_printable(value)
        )
    for case in cases:
        _add(suite, case, judgement)
    document: bytes = ElementTree.tostring(suite, encoding="utf-8", xml_declaration=True)
    return document + b"\n"


def _cases(judgement: RunJudgement) -> Iterator[RuleOutcome]:
    found = judgement.findings
    text = f"{make_headline(judgement)} {describe_findings(found)}"
    yield RuleOutcome(rule="verdict", verdict=judgement.verdict, remark=text)
    yield from (*found.rules, *found.skipped_rules)
    for comparison in found.checked_predictions:
        name, text = describe_comparison(comparison)
        yield RuleOutcome(
            rule=name, trial=comparison.trial, verdict=comparison.verdict, remark=text
        )


def _is_skipped(case: RuleOutcome, judgement: RunJudgement) -> bool:
    if case.verdict is LabVerdict.SKIPPED:
        return True
    return judgement.verdict is LabVerdict.INVALID and case.verdict is LabVerdict.FAIL


def _is_failure(case: RuleOutcome, judgement: RunJudgement) -> bool:
    return case.verdict is LabVerdict.FAIL and not _is_skipped(case, judgement)


def _add(suite: ElementTree.Element, case: RuleOutcome, judgement: RunJudgement) -> None:
    place = ".".join(part for part in ("chaos", judgement.experiment, case.trial) if part)
    element = ElementTree.SubElement(
        suite, "testcase", classname=make_printable(place), name=make_printable(case.rule)
    )
    statement = "" if case.statement == case.rule else f"{case.statement}: "
    message = make_printable(statement + describe_outcome(case))
    if _is_skipped(case, judgement):
        ElementTree.SubElement(element, "skipped", message=message)
    elif case.verdict is LabVerdict.FAIL:
        ElementTree.SubElement(element, "failure", message=message)
    elif case.verdict is LabVerdict.INVALID:
        ElementTree.SubElement(element, "error", message=message)
    else:
        ElementTree.SubElement(element, "system-out").text = message

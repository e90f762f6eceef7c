"""The judgement for programs: JSON, and JUnit's XML as CI servers read it."""

from collections.abc import Iterator
from xml.etree import ElementTree

import msgspec

from chaos.checkers.findings import Availability, Judgement, Measurement, RuleOutcome, Verdict
from chaos.report.words import banner, clean, number


def summary_of(judgement: Judgement) -> bytes:
    """The whole judgement as indented JSON."""
    return msgspec.json.format(msgspec.json.encode(judgement), indent=1) + b"\n"


def junit_of(judgement: Judgement) -> bytes:
    """A test case for the verdict, and one for each rule and each number held to a prediction.

    FAIL becomes a failure and INVALID an error. In a run that is invalid as a whole, numbers that
    are off are skipped: nothing may be concluded from them.
    """
    cases = list(_cases(judgement))
    suite = ElementTree.Element(
        "testsuite",
        name=clean(f"chaos {judgement.experiment}"),
        tests=str(len(cases)),
        failures=str(sum(_is_failure(case, judgement) for case in cases)),
        errors=str(sum(case.verdict is Verdict.INVALID for case in cases)),
        skipped=str(sum(_is_skipped(case, judgement) for case in cases)),
        timestamp=clean(judgement.started_at),
    )
    properties = ElementTree.SubElement(suite, "properties")
    facts = {"seed": str(judgement.seed), "command": judgement.command, **judgement.versions}
    facts |= {"simulated": "true"} if judgement.simulated else {}
    for name, value in facts.items():
        ElementTree.SubElement(properties, "property", name=clean(name), value=clean(value))
    for case in cases:
        _add(suite, case, judgement)
    document: bytes = ElementTree.tostring(suite, encoding="utf-8", xml_declaration=True)
    return document + b"\n"


def _cases(judgement: Judgement) -> Iterator[RuleOutcome]:
    found = judgement.findings
    said = f"{banner(judgement.verdict, found.rules)} {found.observed}"
    yield RuleOutcome(rule="verdict", verdict=judgement.verdict, said=said)
    yield from found.rules
    for figure in found.figures:
        if figure.tolerance is not None and figure.predicted is not None:
            yield _compared(figure.label, figure, figure.unit)
    for one in found.availability:
        if one.predicted is not None:
            yield _compared(f"availability of {one.mode}, side {one.side}, {one.action}s", one, "%")


def _compared(name: str, one: Measurement | Availability, unit: str) -> RuleOutcome:
    said = (
        f"measured {number(one.measured, unit)}, predicted {number(one.predicted, unit)},"
        f" may differ by {number(one.tolerance)}"
    )
    verdict = Verdict.PASS if one.holds else Verdict.FAIL
    return RuleOutcome(rule=name, trial=one.trial, verdict=verdict, said=said)


def _is_skipped(case: RuleOutcome, judgement: Judgement) -> bool:
    return judgement.verdict is Verdict.INVALID and case.verdict is Verdict.FAIL


def _is_failure(case: RuleOutcome, judgement: Judgement) -> bool:
    return case.verdict is Verdict.FAIL and not _is_skipped(case, judgement)


def _add(suite: ElementTree.Element, case: RuleOutcome, judgement: Judgement) -> None:
    place = ".".join(part for part in ("chaos", judgement.experiment, case.trial) if part)
    element = ElementTree.SubElement(
        suite, "testcase", classname=clean(place), name=clean(case.rule)
    )
    if _is_skipped(case, judgement):
        ElementTree.SubElement(element, "skipped", message=clean(case.said))
    elif case.verdict is Verdict.FAIL:
        ElementTree.SubElement(element, "failure", message=clean(case.said))
    elif case.verdict is Verdict.INVALID:
        ElementTree.SubElement(element, "error", message=clean(case.said))
    else:
        ElementTree.SubElement(element, "system-out").text = clean(case.said)

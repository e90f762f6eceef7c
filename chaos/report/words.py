"""Formats numbers, labels and verdicts, in the same way for the page, charts and terminal."""

import re
from collections.abc import Iterable
from math import isfinite
from typing import Final

from chaos.checkers.findings import Measurement, Proportion, RunJudgement
from chaos.checkers.outcomes import LabVerdict, RuleOutcome, outcomes_deciding_verdict
from chaos.checkers.support.messages import join_words
from chaos.checkers.support.percentage import Percentage

NOTHING = "-"

_LARGE_SAMPLE: Final = 1000
"""From this size on, one case changes a percentage by at most its last printed digit."""

_RULE_NAMES_MAX: Final = 2

_UNITS: Final = {"percent": "%", "s": "s", "ms": "ms", "hz": "/s", "kb": "kB"}

SIMULATED_RUN_NOTE: Final = "Simulated: real node code with simulated time, network and disks"

SIGNS: Final[dict[LabVerdict, str]] = {
    LabVerdict.PASS: "✔",
    LabVerdict.FAIL: "✘",
    LabVerdict.INVALID: "⚠",
}

MEANINGS: Final[dict[LabVerdict, str]] = {
    LabVerdict.PASS: "All invariants held, and the faults and load ran as planned.",
    LabVerdict.FAIL: "An invariant was violated.",
    LabVerdict.INVALID: "The faults or load did not run as planned, so this run is inconclusive.",
}


def explain_verdict(verdict: LabVerdict, rules: Iterable[RuleOutcome]) -> str:
    """The sentence beside a verdict. It names the deciding rules, after any cause of INVALID."""
    decisive = [
        outcome for outcome in outcomes_deciding_verdict(rules) if outcome.verdict is verdict
    ]
    quoted = list(dict.fromkeys(f"“{outcome.statement}”" for outcome in decisive))
    names = join_words(quoted)
    if not names:
        return MEANINGS[verdict]
    if verdict is LabVerdict.FAIL:
        return f"Violated: {names}."
    reasons = [reason for outcome in decisive for reason in outcome.unknown]
    cause = f"Inconclusive: {reasons[0].removesuffix('.')}." if reasons else MEANINGS[verdict]
    if len(quoted) > _RULE_NAMES_MAX:
        return f"{cause} {len(quoted)} invariants were not verified."
    return f"{cause} Not verified: {names}."


def make_headline(judgement: RunJudgement) -> str:
    """The explanation of a run's verdict, followed by what the lab could not measure."""
    explanation = explain_verdict(judgement.verdict, judgement.findings.rules)
    return f"{explanation} {judgement.caveat}".rstrip()


def make_printable(text: str) -> str:
    """The text on one line, with unprintable characters replaced, since it may be corrupted."""
    spaced = " ".join(text.split())
    return "".join(letter if letter.isprintable() else "·" for letter in spaced)


def shorten(text: str, letters_max: int) -> str:
    """Truncate the text if it is too long."""
    return text if len(text) <= letters_max else text[: letters_max - 1] + "…"


def format_number(value: float | None, unit: str = "") -> str:
    """Format a number with an appropriate number of digits, and its unit."""
    if value is None or not isfinite(value):
        return NOTHING
    digits = 0 if value == int(value) or abs(value) >= 1000 else 1 if abs(value) >= 1 else 2
    separator = "" if unit in ("", "%") else " "
    sample = format_sample(value) if unit == "%" else ""
    return f"{value:,.{digits}f}{separator}{unit}{sample}"


def format_sample(value: float | None) -> str:
    """The counts to append to a percentage of a small sample, such as ` (5/8)`; otherwise ""."""
    if isinstance(value, Percentage) and value.count.checked < _LARGE_SAMPLE:
        return f" ({format_count(value.count)})"
    return ""


def format_count(count: Proportion) -> str:
    """A count with its sample size, such as `5/8`; a dash if nothing was checked."""
    return f"{count.affected}/{count.checked}" if count.checked else NOTHING


def format_share(count: Proportion) -> str:
    """A count as a whole percentage with its sample, such as `63% (5/8)`; or a dash."""
    return f"{count.fraction:.0%} ({format_count(count)})" if count.checked else NOTHING


def shorten_middle(text: str, length_max: int) -> str:
    """Omit the middle of a long text, because a row's name ends with its settings."""
    text = make_printable(text)
    half = length_max // 2
    return text if len(text) <= length_max else f"{text[: half - 1]}…{text[-half:]}"


def count_failures(successes: Proportion) -> Proportion:
    """The failed requests, which reports show so that 0/40 is a good result everywhere."""
    return Proportion(successes.checked - successes.affected, successes.checked)


def is_nonzero_count(cell: str) -> bool:
    """Whether a table cell is a result of `format_count` with at least one affected request."""
    return re.fullmatch(r"[1-9]\d*/\d+", cell) is not None


def percent(part: int, whole: int) -> float | None:
    """`part` as a percentage of `whole`; None if `whole` is 0."""
    return Percentage(part, whole) if whole else None


def format_prediction_error(figure: Measurement) -> str:
    """The signed difference from the prediction."""
    if figure.measured is None or figure.predicted is None:
        return NOTHING
    difference = figure.measured - figure.predicted
    return f"{'+' if difference > 0 else ''}{format_number(difference)}"


def split_unit(name: str) -> tuple[str, str]:
    """The words and the unit of a name: `("reads answered", "%")` of `reads_answered_percent`."""
    words, _, last = name.rpartition("_")
    words, unit = (words, _UNITS[last]) if words and last in _UNITS else (name, "")
    return words.replace("_", " "), unit


def label_of(figure: Measurement) -> str:
    """What a measurement is called in a report."""
    return ", ".join(filter(None, [split_unit(figure.name)[0], figure.group]))


def unit_of(figure: Measurement) -> str:
    """A measurement's unit, such as "ms", from the suffix of its name; "" if it has none."""
    return split_unit(figure.name)[1]

"""Makes the sentences of a report from the fields of outcomes and findings."""

import re
from collections.abc import Mapping, Sequence
from string import Formatter
from typing import Final

from chaos.checkers.findings import (
    Availability,
    FaultCost,
    Findings,
    Measurement,
    Proportion,
    StalenessCurve,
    Unknown,
)
from chaos.checkers.outcomes import RuleOutcome
from chaos.checkers.support.messages import join_words
from chaos.report.cap_table import describe_cap_map
from chaos.report.words import (
    format_count,
    format_number,
    format_sample,
    label_of,
    split_unit,
    unit_of,
)
from dynamo.core.reports.wording import pluralize

CASES_MAX: Final = 3
"""How many violations, or reasons for an unknown outcome, to list. The rest are only counted."""

_SIDES_MAX: Final = 3


def describe_outcome(outcome: RuleOutcome, *, with_breaches: bool = True) -> str:
    """Describe a rule's outcome in one line.

    Such as `2 violations in 40 keys (limit: 30 s): FIRST; SECOND`, or `40 keys checked`.
    """
    named = ((*split_unit(name), value) for name, value in outcome.numbers.items())
    numbers = ", ".join(f"{label}: {format_number(value, unit)}" for label, unit, value in named)
    cases = pluralize(outcome.checked, outcome.subject)
    count = len(outcome.breaches)
    head = (
        f"{cases} checked" if outcome.subject and (outcome.checked or not outcome.unknown) else ""
    )
    if count:
        head = f"{pluralize(count, 'violation')}{head and f' in {cases}'}"
    head = f"{head} ({numbers})" if head and numbers else head or numbers
    if count and with_breaches:
        head += f": {_join_few([breach.description for breach in outcome.breaches])}"
    return "; ".join(filter(None, [head, _join_few(outcome.unknown), outcome.remark]))


def _join_few(clauses: Sequence[str]) -> str:
    more = len(clauses) - CASES_MAX
    return "; ".join(clauses[:CASES_MAX]) + (f"; and {more:,} more" if more > 0 else "")


def describe_comparison(comparison: Measurement | Availability) -> tuple[str, str]:
    """The name of a measurement that has a prediction, and a text that compares the two."""
    if isinstance(comparison, Measurement):
        name = label_of(comparison)
        unit = unit_of(comparison)
        sample = ""
    else:
        name = f"availability of {comparison.mode}, side {comparison.side}, {comparison.action}s"
        unit = "%"
        sample = "" if format_sample(comparison.measured) else f" of {comparison.requests:,}"
    return name, (
        f"measured {format_number(comparison.measured, unit)}{sample}, predicted"
        f" {format_number(comparison.predicted, unit)},"
        f" tolerance {format_number(comparison.tolerance)}"
    )


def describe_findings(found: Findings) -> str:
    """What was observed: the template of each observation, filled with its values.

    The templates take these placeholders:

    * `{took_s}`: a number, with the unit that ends its name.
    * `{reads:read}`: a count, with the noun after the colon.
    * `{stale}`, if the value is a `Proportion`: `5/8`.
    * `{lost_percent:with}`, if the value is a mapping: `3% with KEY and 5% with OTHER`.
    * `{availability}`, `{cap}`, `{costs}`, `{staleness}`: a summary of that field of the findings.

    A sentence with a value that was not observed is replaced by one that says so.
    """
    sums = {
        "availability": describe_availability(found.availability),
        "cap": describe_cap_map(found.cap_whole_fault),
        "costs": _describe_costs(found.costs),
        "staleness": _describe_staleness(found.staleness),
    }
    return " ".join(
        _fill(sentence, {**sums, **observation.values})
        for observation in found.observations
        for sentence in re.split(r"(?<=\.) ", observation.template)
    )


def _fill(template: str, values: Mapping[str, object]) -> str:
    text = ""
    for literal, name, noun, _ in Formatter().parse(template):
        value, unit = (values[name], split_unit(name)[1]) if name else ("", "")
        if value is None or value == Proportion(0, 0):
            value = Unknown("the run produced no data for it")
        if isinstance(value, Unknown):
            return f"Not known: {split_unit(name or '')[0]}, because {value.reason}."
        if isinstance(value, Mapping):  # a number for each condition, such as a mode
            items = [
                " ".join(filter(None, [_format_value(n, unit), noun, label]))
                for label, n in value.items()
            ]
            value = join_words(items) or "none"
        elif isinstance(value, Proportion):
            value = format_count(value)
        elif isinstance(value, int | float):
            value = pluralize(round(value), noun) if noun else format_number(value, unit)
        text += f"{literal}{value}"
    return text


def _format_value(value: Proportion | float | None, unit: str) -> str:
    if value is None or value == Proportion(0, 0):
        return "an unknown amount"
    return format_count(value) if isinstance(value, Proportion) else format_number(value, unit)


def describe_availability(rows: Sequence[Availability]) -> str:
    """The modes that were always answered, the worst of the others, and the prediction's error."""
    if not rows:
        return "No requests were sent after the fault was detected."
    places = dict.fromkeys((row.trial, row.side) for row in rows)
    if len(places) > _SIDES_MAX:
        text = [_describe_side(rows, "")]
    else:
        text = [
            _describe_side(
                [row for row in rows if (row.trial, row.side) == place], f"On side {place[1]}"
            )
            for place in places
        ]
    text[0] = f"From the start of the fault: {text[0][0].lower()}{text[0][1:]}"
    apart = [abs(row.measured - row.predicted) for row in rows if row.predicted is not None]
    if apart:
        most = max(apart)
        text.append(
            "After detection, availability was exactly as predicted."
            if round(most, 1) == 0
            else f"After detection, predictions were off by at most {most:.1f} percentage points."
        )
    return " ".join(text)


def _describe_side(rows: Sequence[Availability], where: str) -> str:
    worst = {
        mode: min((row for row in rows if row.mode == mode), key=lambda row: row.headline_percent)
        for mode in dict.fromkeys(row.mode for row in rows)
    }
    whole = [mode for mode, row in worst.items() if row.headline_percent == 100]
    partly = [
        f"{format_count(row.headline_count)} {row.action}s with {mode}"
        + ("" if where else f" ({row.trial}, side {row.side})")
        for mode, row in worst.items()
        if row.headline_percent < 100
    ]
    text = [f"all requests succeeded with {join_words(whole)}"] if whole else []
    text += [f"the lowest success rate was {join_words(partly)}"] if partly else []
    return f"{where or 'Across all sides'}, {'; '.join(text)}."


def _describe_costs(costs: Sequence[FaultCost]) -> str:
    sentences = []
    for store in dict.fromkeys(cost.store for cost in costs):
        own = [cost for cost in costs if cost.store == store]
        sums = {
            "writes lost": [cost.lost for cost in own],
            "stale reads": [cost.stale for cost in own],
            "locks with two holders": [cost.locks_shared for cost in own],
            "jobs lost": [cost.jobs.lost for cost in own if cost.jobs],
            "jobs run twice": [cost.jobs.run_twice for cost in own if cost.jobs],
        }
        counts = ", ".join(f"{sum(values)} {name}" for name, values in sums.items() if values)
        sentences.append(f"{store}: {counts}.")
    return " ".join(sentences)


def _describe_staleness(curves: Sequence[StalenessCurve]) -> str:
    if not (points := [point for curve in curves for point in curve.points]):
        return "No reads were sent on schedule."
    spans = [
        " to ".join(dict.fromkeys(f"{curve.points[end].measured:.0f}" for end in (0, -1)))
        + f"% with {curve.mode}"
        for curve in curves
        if curve.points
    ]
    return (
        f"From {points[0].after_ms:g} to {points[-1].after_ms:g} ms after the acknowledgement, the"
        f" percentage of reads that saw the write was {join_words(spans)}. This is within"
        f" {max(point.error for point in points):.1f} percentage points of the prediction."
        f" Each percentage is based on at least {min(point.reads for point in points):,} reads."
    )

"""Renders a run's report as one HTML file, which needs neither a network nor JavaScript."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from importlib.resources import files
from itertools import accumulate
from typing import TYPE_CHECKING

import jinja2
from markupsafe import Markup
from msgspec.structs import astuple

from chaos.checkers.findings import Measurement, RunJudgement
from chaos.checkers.outcomes import LabVerdict, RuleOutcome, verdict_of_run
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.faults.links import PAST, CutKind
from chaos.report.cap_table import make_cap_tables
from chaos.report.counterexample import find_counterexamples
from chaos.report.grouping import summarize_rules
from chaos.report.latency_table import make_latency_tables
from chaos.report.sentences import describe_findings, describe_outcome
from chaos.report.tables import TextTable, format_table
from chaos.report.times import requests_under_load
from chaos.report.words import (
    SIGNS,
    SIMULATED_RUN_NOTE,
    format_number,
    format_prediction_error,
    is_nonzero_count,
    label_of,
    make_headline,
    make_printable,
    unit_of,
)
from dynamo.core.reports.wording import pluralize
from dynamo.process.installation import install_command_for_extra

if TYPE_CHECKING:  # these modules need matplotlib, which is optional
    from chaos.report.gallery import Gallery
    from chaos.report.style import Chart

_OPEN_ROWS_MAX = 12
_PROBLEMS_MAX = 20
_LABELS = {
    "arrivals": "load steps",
    "arrivals never sent": "steps dropped because the lab was overloaded",
    "arrivals whose turn never came": "steps skipped because their client or keys were busy",
    "hints left while their holder was not the one that was dead": "hints left on running nodes",
    "times that a node had known of the removal, and did no more": "times a removal was forgotten",
    "keys that replicas held unlike before they were read": "keys that differed before the reads",
    "keys that they hold unlike afterwards": "keys that differed after the reads",
}
"""Labels for the numbers in a trial's recording. The recorded names are kept unchanged, so that
older recordings can still be checked.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Picture:
    chart: Chart
    svg: Markup


@dataclass(frozen=True, slots=True, kw_only=True)
class _Section:
    """One trial's section of the page."""

    trial: Trial
    verdict: LabVerdict
    facts: Mapping[str, str]
    rules: tuple[RuleOutcome, ...]
    figures: tuple[Measurement, ...]
    pictures: tuple[_Picture, ...]
    problems: tuple[str, ...]


def render_page(recording: Recording, judgement: RunJudgement, gallery: Gallery | None) -> str:
    """Render the whole page, without charts if `gallery` is None. All untrusted text is escaped."""
    found = judgement.findings
    results = _result_tables(judgement)
    latency = make_latency_tables(found.latency)
    return (
        make_jinja_environment()
        .get_template("page.html.j2")
        .render(
            judgement=judgement,
            tables=[format_table(*astuple(table), with_samples=True) for table in found.tables],
            results=results,
            open_results=_count_open_tables(results),
            latency=latency,
            open_latency=_count_open_tables(latency),
            notes=() if found.cap_whole_fault else judgement.summary.notes,
            meaning=make_headline(judgement),
            counterexamples=find_counterexamples(recording, judgement),
            rules=summarize_rules(found.rules),
            figures=[
                measurement
                for measurement in found.measurements
                if _is_of_run(measurement, recording)
            ],
            facts=_facts(recording, judgement),
            simulated=SIMULATED_RUN_NOTE if judgement.simulated else "",
            charts_command="" if gallery else install_command_for_extra("chaos"),
            pictures=_pictures(gallery.run_charts) if gallery else (),
            sections=list(_sections(recording, judgement, gallery)),
        )
    )


def make_jinja_environment() -> jinja2.Environment:
    """The Jinja environment for the pages' templates, which escapes every inserted value."""
    made = jinja2.Environment(
        loader=jinja2.PackageLoader("chaos.report", "."),
        autoescape=True,
        finalize=_printable,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    made.filters.update(
        number=format_number, apart=format_prediction_error, label=label_of, unit=unit_of
    )
    made.filters.update(sentence=describe_outcome, observed=describe_findings)
    made.tests.update(nonzero_count=is_nonzero_count)
    made.globals.update(
        css=Markup(files("chaos.report").joinpath("page.css").read_text("utf-8")), sign=SIGNS
    )
    return made


def _result_tables(judgement: RunJudgement) -> list[TextTable]:
    """The tables that the terminal ends with. A CAP map replaces those of its many trials."""
    summary = judgement.summary
    return make_cap_tables(judgement.findings.cap_whole_fault) or [
        TextTable(f"Trial {table.trial}", table.periods, summary.columns, table.rows)
        for table in summary.tables
    ]


def _count_open_tables(tables: Iterable[TextTable]) -> int:
    """How many result tables precede the collapsed details: about one screen, and at least one."""
    row_totals = accumulate(len(table.rows) + 1 for table in tables)
    return max(1, sum(total <= _OPEN_ROWS_MAX for total in row_totals))


def _is_of_run(figure: Measurement, recording: Recording) -> bool:
    """Whether a measurement belongs at the top: it covers all trials, or there is only one."""
    return not figure.trial or len(recording.trials) <= 1


def _printable(value: object) -> object:
    """Remove unprintable characters from all text that is not our own markup."""
    return (
        make_printable(value) if isinstance(value, str) and not isinstance(value, Markup) else value
    )


def _pictures(charts: Iterable[Chart]) -> tuple[_Picture, ...]:
    from chaos.report.svg import render_svg  # needs matplotlib

    return tuple(_Picture(chart=chart, svg=Markup(render_svg(chart))) for chart in charts)


def _facts(recording: Recording, judgement: RunJudgement) -> dict[str, str]:
    operations = sum(len(trial.operations) for trial in recording.trials)
    return {
        "experiment": judgement.experiment,
        "started": judgement.started_at,
        "seed": str(judgement.seed),
        "requests": f"{operations:,} in {pluralize(len(recording.trials), 'trial')}",
        **judgement.versions,
    }


def _sections(
    recording: Recording, judgement: RunJudgement, gallery: Gallery | None
) -> Iterator[_Section]:
    for trial in recording.trials:
        outcomes = [outcome for outcome in judgement.findings.rules if outcome.trial == trial.name]
        yield _Section(
            trial=trial,
            verdict=verdict_of_run(outcomes),
            facts=_facts_of(trial),
            rules=tuple(outcome for rule in summarize_rules(outcomes) for outcome in rule.outcomes),
            figures=tuple(
                measurement
                for measurement in judgement.findings.measurements
                if measurement.trial == trial.name and not _is_of_run(measurement, recording)
            ),
            pictures=_pictures(gallery.by_trial.get(trial.name, ())) if gallery else (),
            problems=trial.head.problems[:_PROBLEMS_MAX],
        )


def _facts_of(trial: Trial) -> dict[str, str]:
    head = trial.head
    facts = {
        "nodes": " ".join(head.nodes),
        "modes": ", ".join(mode.name for mode in head.modes),
        "duration": format_number(head.duration_s, "s"),
        "requests": f"{len(trial.operations):,}",
    }
    if others := len(trial.operations) - len(requests_under_load(trial)):
        facts["requests"] += (
            f", including {others:,} that are not charted, such as those of the setup"
        )
    if head.cut:
        facts["cut links"] = PAST[CutKind(head.cut)]
    facts |= {f"side {side}": " ".join(nodes) for side, nodes in head.sides.items()}
    if head.hints:
        facts["hints"] = ", ".join(f"{count:,} {name}" for name, count in head.hints.items())
    if head.settings:
        facts["settings"] = ", ".join(f"{name} = {value}" for name, value in head.settings.items())
    facts |= {_LABELS.get(name, name): format_number(value) for name, value in head.figures.items()}
    return facts

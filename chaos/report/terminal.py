"""Prints a run's result in 80 columns. Redirected output is plain text without control codes."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace
from rich.console import Console, Group, RenderableType
from rich.padding import Padding
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from chaos.checkers.findings import Availability, Findings, Measurement, RunJudgement
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.report import times
from chaos.report.cap_table import make_cap_tables
from chaos.report.counterexample import find_counterexamples
from chaos.report.grouping import RuleSummary, summarize_rules
from chaos.report.impact_table import render_impact, render_rows
from chaos.report.latency_table import make_latency_tables
from chaos.report.sentences import describe_findings, describe_outcome
from chaos.report.tables import TextTable
from chaos.report.words import (
    NOTHING,
    SIGNS,
    count_failures,
    format_count,
    format_number,
    format_prediction_error,
    label_of,
    make_headline,
    make_printable,
    unit_of,
)
from dynamo.core.reports.wording import pluralize

_COLOURS: Final[dict[LabVerdict, str]] = {
    LabVerdict.PASS: "green",
    LabVerdict.FAIL: "red",
    LabVerdict.INVALID: "yellow",
}
_BLOCKS = "▁▂▃▄▅▆▇█"
_BINS_MAX = 48
_TRIALS_MAX = 3
_VIOLATIONS_MAX = 5

_CellFormat = Callable[[Availability], Text]


def show_judgement(
    console: Console,
    recording: Recording,
    judgement: RunJudgement,
    page: Path | None,
    *,
    details: bool = False,
) -> None:
    """Print the result. With `details`, also print every invariant and measurement."""
    footer = None
    if judgement.is_brief and judgement.verdict is LabVerdict.PASS and not details:
        summary = judgement.summary
        caveat = [Text(judgement.caveat, style="yellow")] if judgement.caveat else []
        latency = make_latency_tables(judgement.findings.latency)
        body = Group(
            *caveat,
            Text(summary.conclusion),
            *render_impact(summary),
            *map(_render_table, latency),
        )
        footer = Text(" ").join(_summary_row(judgement.findings))
    else:
        body = Group(*_body(recording, judgement, details=details))
    title = _verdict(judgement)
    if console.is_terminal:
        colour = _COLOURS[judgement.verdict]
        console.print(
            Panel(
                body,
                title=title,
                title_align="left",
                subtitle=footer,
                subtitle_align="left",
                border_style=colour,
            )
        )
    else:
        console.print(title)
        console.print(body)
        if footer:
            console.print(footer)
    if page is not None:
        console.print(_line("report  ", str(page)), soft_wrap=True)
    console.print(_line("rerun   ", judgement.command), soft_wrap=True)


def show_overview(
    console: Console,
    title: str,
    judgements: Sequence[RunJudgement],
    overview: Path | None,
    skipped: Mapping[str, str] = {},
) -> None:
    """Print a line for each of several runs, and for each skipped experiment with its reason."""
    table = _plain_table()
    for judgement in judgements:
        table.add_row(_verdict(judgement))
        if judgement.verdict is not LabVerdict.PASS:
            reason = make_headline(judgement)
            table.add_row(Text(f"  {make_printable(reason)}"))
    for name, reason in skipped.items():
        table.add_row(Text(f"- SKIPPED {name} {reason}"))
    console.print()
    console.print(Text(f"Summary of {title}", style="bold"))
    console.print(table)
    if overview is not None:
        console.print(_line("report  ", str(overview)), soft_wrap=True)


def _verdict(judgement: RunJudgement) -> Text:
    sign = SIGNS[judgement.verdict]
    colour = _COLOURS[judgement.verdict]
    text = Text(f"{sign} {judgement.verdict.upper()} ", style=f"bold {colour}")
    return text.append(make_printable(judgement.title), style="bold")


def _line(name: str, text: str) -> Text:
    return Text(name, style="dim").append(make_printable(text), style="not dim")


def _body(
    recording: Recording, judgement: RunJudgement, *, details: bool
) -> Iterator[RenderableType]:
    summary = judgement.summary
    found = judgement.findings
    observations = tuple(
        observation for observation in found.observations if details or not observation.is_detail
    )
    story = {
        "": make_headline(judgement),
        "hypothesis": judgement.hypothesis,
        "faults": judgement.faults,
        "predicted": judgement.predicted if details else "",
        "observed": describe_findings(replace(found, observations=observations))
        or summary.conclusion,
    }
    yield _facts({name: text for name, text in story.items() if text})
    examples = find_counterexamples(recording, judgement)
    # In an inconclusive run, a counterexample proves nothing and distracts from the cause.
    if examples and (details or judgement.verdict is not LabVerdict.INVALID):
        example = examples[0]
        yield _heading(f"Counterexample from trial {make_printable(example.trial)}")
        yield _facts({"invariant": example.rule, "violation": example.description, **example.facts})
    yield Text()
    yield _rules(judgement, details=details)
    figures = [figure for figure in found.measurements if figure.measured is not None]
    if figures and (details or not observations):  # otherwise, the observations summarize them
        yield _heading("Measurements")
        yield _figures(figures, several=len(recording.trials) > 1)
    if details:
        yield from _availability_details(recording, found)
    # The CAP map makes the same comparison, summed over all rounds.
    if summary.tables and (details or not found.cap_whole_fault):
        yield _heading("Results during and after the fault")
        yield from render_impact(summary)
    for table in (*make_cap_tables(found.cap_whole_fault), *make_latency_tables(found.latency)):
        yield _heading(table.title + (" (simulated)" if judgement.simulated else ""))
        yield _render_table(table)


def _availability_details(recording: Recording, found: Findings) -> Iterator[RenderableType]:
    if found.availability:
        yield _heading("Failed requests from the start of the fault")
        yield from _availability(found.availability, _whole_fault_cell)
        yield _heading("Failed requests after fault detection (prediction in parentheses)")
        yield from _availability(found.availability, _prediction_cell)
    trials = [trial for trial in recording.trials if times.requests_under_load(trial)]
    for trial in trials[:_TRIALS_MAX]:
        yield _heading(f"Successful requests over time, {make_printable(trial.name)}")
        yield _sparklines(trial)
    if len(trials) > _TRIALS_MAX:
        yield Text(f"and {len(trials) - _TRIALS_MAX} more trials in the HTML report", style="dim")


def _render_table(source: TextTable) -> RenderableType:
    return Group(render_rows(source.columns, source.rows), Text(source.description, style="dim"))


def _heading(text: str) -> RenderableType:
    return Padding(Text(text, style="bold"), (1, 0, 0, 0), expand=False)


def _plain_table() -> Table:
    return Table(box=None, pad_edge=False, show_header=False, padding=(0, 2, 0, 0))


def _facts(facts: Mapping[str, str]) -> Table:
    table = _plain_table()
    table.add_column(style="dim", no_wrap=True)
    table.add_column(overflow="fold")
    for name, text in facts.items():
        table.add_row(name, Text(make_printable(text)))
    return table


def _rules(judgement: RunJudgement, *, details: bool) -> RenderableType:
    rules = summarize_rules(judgement.findings.rules)
    if not rules:
        return Text("no invariants were checked", style="dim")
    table = _plain_table()
    table.add_column(no_wrap=True)
    table.add_column(overflow="fold")
    for rule in rules:
        if rule.verdict is LabVerdict.PASS and not (
            details or rule.name in judgement.headline_rules
        ):
            continue
        text = Text(
            make_printable(rule.name), style="bold" if rule.verdict is not LabVerdict.PASS else ""
        )
        sign = Text(SIGNS[rule.verdict], style=_COLOURS[rule.verdict])
        table.add_row(sign, Group(text, *_explain_rule(rule)))
    if details:
        for name in sorted(_skipped_rule_names(judgement.findings)):
            table.add_row(NOTHING, Text(f"{make_printable(name)}\nnothing to check", style="dim"))
    else:
        table.add_row(*_summary_row(judgement.findings))
    return table


def _explain_rule(rule: RuleSummary) -> Iterator[RenderableType]:
    """Describe a rule's worst outcome, with its violations in a table if they have cells."""
    worst = rule.outcomes[0]
    rows = [dict(breach.cells) for breach in worst.breaches if breach.cells]
    if not rows:
        yield Text(make_printable(rule.description), style="dim")
        return
    yield Text(make_printable(describe_outcome(worst, with_breaches=False)), style="dim")
    table = Table(*rows[0], box=None, pad_edge=False, header_style="dim")
    for row in rows[:_VIOLATIONS_MAX]:
        table.add_row(*(Text(make_printable(cell)) for cell in row.values()))
    yield table
    if len(rows) > _VIOLATIONS_MAX:
        yield Text(f"and {len(rows) - _VIOLATIONS_MAX} more in the HTML report", style="dim")


def _skipped_rule_names(found: Findings) -> set[str]:
    checked = {outcome.statement for outcome in found.rules}
    return {outcome.statement for outcome in found.skipped_rules} - checked


def _summary_row(found: Findings) -> tuple[Text, Text]:
    """The sign and the text of the line that stands for all invariants that held."""
    held = sum(rule.verdict is LabVerdict.PASS for rule in summarize_rules(found.rules))
    skipped = len(_skipped_rule_names(found))
    text = Text(f"{pluralize(held, 'invariant')} held")
    if skipped:
        text.append(f", and {skipped} had nothing to check")
    sign = Text(SIGNS[LabVerdict.PASS], style=_COLOURS[LabVerdict.PASS]) if held else Text(NOTHING)
    return sign, text.append(" (--details lists them)", style="dim")


def _figures(figures: Sequence[Measurement], *, several: bool) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
    table.add_column("")
    table.add_column("", overflow="fold")
    for title in ("measured", "predicted", "difference"):
        table.add_column(title, justify="right", no_wrap=True)
    for figure in figures:
        name = label_of(figure)
        if figure.trial and several:
            name += f" ({figure.trial})"
        table.add_row(
            _held(figure),
            Text(make_printable(name)),
            format_number(figure.measured, unit_of(figure)),
            format_number(figure.predicted, unit_of(figure)),
            format_prediction_error(figure),
        )
    return table


def _held(figure: Measurement) -> Text:
    if figure.tolerance is None:
        return Text("")
    return Text(SIGNS[figure.verdict], style=_COLOURS[figure.verdict])


def _availability(
    found: Sequence[Availability], format_cell: _CellFormat
) -> Iterator[RenderableType]:
    trials = tuple(dict.fromkeys(cell.trial for cell in found))
    for trial in trials[:_TRIALS_MAX]:
        cells = [cell for cell in found if cell.trial == trial]
        if len(trials) > 1:
            yield Text(make_printable(trial), style="dim")
        yield _cells(cells, format_cell)
    if len(trials) > _TRIALS_MAX:
        yield Text(f"and {len(trials) - _TRIALS_MAX} more trials in the HTML report", style="dim")


def _cells(cells: Sequence[Availability], format_cell: _CellFormat) -> Table:
    columns = tuple(dict.fromkeys((cell.side, cell.action) for cell in cells))
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
    table.add_column("")
    for side, action in columns:
        table.add_column(Text(make_printable(f"{side} {action}s")), justify="right")
    for mode in dict.fromkeys(cell.mode for cell in cells):
        of_mode = {(cell.side, cell.action): cell for cell in cells if cell.mode == mode}
        shares = [
            format_cell(of_mode[column]) if column in of_mode else NOTHING for column in columns
        ]
        table.add_row(Text(make_printable(mode)), *shares)
    return table


def _whole_fault_cell(cell: Availability) -> Text:
    return Text(format_count(count_failures(cell.headline_count)))


def _prediction_cell(cell: Availability) -> Text:
    text = Text(format_count(count_failures(cell.count)))
    if cell.predicted is not None:
        text.append(f" ({(100 - cell.predicted) * cell.requests / 100:.0f})", style="dim")
    if not cell.is_as_predicted:
        text.append(f" {SIGNS[LabVerdict.FAIL]}", style="red")
    return text


def _sparklines(trial: Trial) -> Table:
    load = times.requests_under_load(trial)
    bins = times.make_bins(times.trial_end_s(trial), _BINS_MAX)
    table = _plain_table()
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    for mode in times.modes_of(trial):
        shares = times.percent_answered_by_bin(
            [operation for operation in load if operation.mode == mode], bins
        )
        table.add_row(Text(make_printable(mode)), Text("".join(_block(share) for share in shares)))
    spans = times.fault_spans(trial)
    if spans:
        places = ((number_ + 0.5) * bins.step_s for number_ in range(bins.count))
        faults = ("━" if any(span.contains(at_s) for span in spans) else " " for at_s in places)
        table.add_row(Text("fault", style="dim"), Text("".join(faults), style="dim"))
    return table


def _block(share: float | None) -> str:
    if share is None:
        return " "
    # Rounded down, so that only 100% gets a full block.
    return _BLOCKS[int(share / 100 * (len(_BLOCKS) - 1))]

"""Writes the HTML page, with one chart per section if matplotlib is installed."""

from collections.abc import Mapping
from pathlib import Path

from markupsafe import Markup

from chaos.checkers.recordings.recording import write_file
from chaos.clusters.local.packages import can_draw_charts
from chaos.report.build import PAGE
from chaos.report.page import make_jinja_environment
from chaos.report.paper.content import SectionReport


def write_page(
    directory: Path,
    titles: Mapping[str, str],
    reports: Mapping[str, SectionReport],
    *,
    errors: Mapping[str, str],
    facts: Mapping[str, str],
    is_short: bool,
) -> Path:
    """Write the page and its charts, and return the page's path.

    `titles`, `reports` and `errors` are keyed by section number. `facts` describe the run.
    """
    pictures = {}
    if can_draw_charts():
        pictures = _write_charts(directory, titles, reports, is_short=is_short)
    template = make_jinja_environment().get_template("paper/page.html.j2")
    page = template.render(
        titles=titles,
        reports=reports,
        pictures=pictures,
        errors=errors,
        facts=facts,
        is_short=is_short,
    )
    write_file(directory / PAGE, page.encode())
    return directory / PAGE


def _write_charts(
    directory: Path,
    titles: Mapping[str, str],
    reports: Mapping[str, SectionReport],
    *,
    is_short: bool,
) -> dict[str, Markup]:
    from chaos.report.paper.charts import write_chart  # needs the optional packages

    pictures = {}
    for number, report in reports.items():
        heading = f"{number} {titles[number]}"
        if is_short:
            heading += " (short run)"
        if report.violations or not all(check.passed for check in report.checks):
            heading += ": a check failed, see the report"
        name = f"paper-{number.replace('.', '-')}"
        pictures[number] = write_chart(directory, name, heading, report.panels)
    return pictures

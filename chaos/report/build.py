"""Writes all of a run's report files, next to its recording.

RUN/report.html     the page; nothing else is needed to read it
RUN/summary.json    the `RunJudgement`, for programs
RUN/junit.xml       the same for a CI server
RUN/charts/*.png    the page's pictures, if the extra `chaos` is installed
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from chaos.checkers.findings import Anomalies, RunJudgement
from chaos.checkers.recordings.recording import Recording, write_file
from chaos.clusters.local.packages import can_draw_charts
from chaos.report.export import encode_junit, encode_summary
from chaos.report.page import render_page

PAGE: Final = "report.html"


def build_report(
    recording: Recording,
    judgement: RunJudgement,
    directory: Path,
    notes: Mapping[str, Anomalies] | None = None,
) -> Path:
    """Write the report into a run's directory, and return the page's path.

    `notes` contains each trial's stale reads and lost writes, by trial name.

    Raises:
        RecordingError: the directory cannot be written to.
    """
    if not can_draw_charts():
        page = render_page(recording, judgement, None)
    else:
        page = _render_with_charts(recording, judgement, directory, notes or {})
    export_judgement(judgement, directory)
    write_file(directory / PAGE, page.encode())
    return directory / PAGE


def _render_with_charts(
    recording: Recording, judgement: RunJudgement, directory: Path, notes: Mapping[str, Anomalies]
) -> str:
    """Save each chart as an image, and return the page."""
    # Imported here, because these modules need the optional packages of the extra `chaos`.
    from chaos.report.gallery import draw_gallery
    from chaos.report.style import chart_style
    from chaos.report.svg import render_png

    with chart_style():
        gallery = draw_gallery(recording, judgement, notes)
        page = render_page(recording, judgement, gallery)
        for chart in gallery.charts:
            picture = render_png(chart, judgement.verdict, simulated=judgement.simulated)
            write_file(directory / "charts" / f"{chart.name}.png", picture)
    return page


def export_judgement(judgement: RunJudgement, directory: Path) -> None:
    """Write `summary.json` and `junit.xml`. Raises `RecordingError` if that fails."""
    write_file(directory / "summary.json", encode_summary(judgement))
    write_file(directory / "junit.xml", encode_junit(judgement))

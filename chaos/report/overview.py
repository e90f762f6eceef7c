"""The overview of several runs: one page with the verdict of each, and a link to its page."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from chaos.checkers.findings import RunJudgement
from chaos.checkers.outcomes import outcomes_deciding_verdict, worst_verdict
from chaos.checkers.recordings.recording import write_file
from chaos.report.build import PAGE
from chaos.report.page import make_jinja_environment
from chaos.report.words import explain_verdict

OVERVIEW: Final = "index.html"


def build_overview(
    title: str, judgements: Sequence[RunJudgement], directory: Path, skipped: Mapping[str, str] = {}
) -> Path:
    """Write the overview into the directory with the experiments' folders, and return its path.

    `skipped` maps the experiments that were not run to the reason.

    Raises:
        RecordingError: the directory cannot be written to.
    """
    verdict = worst_verdict(judgement.verdict for judgement in judgements)
    entries = [
        (judgement, outcomes_deciding_verdict(judgement.findings.rules)) for judgement in judgements
    ]
    meaning = explain_verdict(
        verdict,
        [outcome for _, deciding in entries for outcome in deciding if outcome.verdict is verdict],
    )
    template = make_jinja_environment().get_template("overview.html.j2")
    page = template.render(
        title=title, verdict=verdict, meaning=meaning, entries=entries, skipped=skipped, to=PAGE
    )
    write_file(directory / OVERVIEW, page.encode())
    return directory / OVERVIEW

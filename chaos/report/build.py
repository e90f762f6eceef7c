"""Everything that shows a run, written beside its recording.

RUN/report.html     the page; nothing else is needed to read it
RUN/summary.json    the Judgement, for programs
RUN/junit.xml       the same for a CI server
RUN/charts/*.png    the page's pictures, to put elsewhere
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from chaos.checkers.findings import Judgement
from chaos.checkers.recordings.recording import Recording
from chaos.errors import RecordingError
from chaos.report.export import junit_of, summary_of
from chaos.report.notes import Notes

PAGE: Final = "report.html"


def build(
    recording: Recording,
    judgement: Judgement,
    directory: Path,
    notes: Mapping[str, Notes] | None = None,
) -> Path:
    """Write these files into a run's directory, and return the page's path. `notes` are by trial.

    Raises:
        RecordingError: the directory cannot be written to.
    """
    # Imported here: these need the optional packages of the extra `chaos`, and `export` does not.
    from chaos.report.gallery import gallery_of
    from chaos.report.page import page_of
    from chaos.report.style import rules
    from chaos.report.svg import png_of

    with rules():
        gallery = gallery_of(recording, judgement, notes or {})
        page = page_of(recording, judgement, gallery)
        for chart in gallery.charts:
            picture = png_of(chart, judgement.verdict, simulated=judgement.simulated)
            write(directory / "charts" / f"{chart.name}.png", picture)
    export(judgement, directory)
    write(directory / PAGE, page.encode())
    return directory / PAGE


def export(judgement: Judgement, directory: Path) -> None:
    """Write `summary.json` and `junit.xml`. Raises `RecordingError` if that fails."""
    write(directory / "summary.json", summary_of(judgement))
    write(directory / "junit.xml", junit_of(judgement))


def write(path: Path, content: bytes) -> None:
    """Write a file, its directory too if there is none.

    Raises:
        RecordingError: it cannot be written.
    """
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    except OSError as error:
        raise RecordingError(f"cannot write {path}: {error.strerror}") from error

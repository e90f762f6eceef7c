"""Captures the terminal report of a run."""

import io
from pathlib import Path

from rich.console import Console

from chaos.checkers.findings import RunJudgement
from chaos.checkers.recordings.recording import Recording
from chaos.report.terminal import show_judgement

PAGE = Path("/runs/half-split/7/report.html")


def printed(
    recording: Recording,
    judgement: RunJudgement,
    *,
    terminal: bool = False,
    details: bool = False,
    width: int = 80,
) -> list[str]:
    out = io.StringIO()
    console = Console(file=out, width=width, force_terminal=terminal, color_system=None)
    show_judgement(console, recording, judgement, PAGE, details=details)
    return out.getvalue().splitlines()

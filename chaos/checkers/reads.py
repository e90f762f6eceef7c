"""What reads were worth, mode by mode: how stale they were, and which sessions they broke.

Nothing of it is a rule: R + W up to N promises neither fresh reads nor sessions. It is what a
choice of R and W costs those who read.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.sessions import Guarantee, sessions
from chaos.checkers.staleness import Staleness, by_mode, read_checks
from chaos.model.findings import Table
from chaos.model.recording import Trial

TITLE: Final = "What reads were worth"

_SAID: Final = (
    "A read is stale if all that it shows was there before a write that had been acknowledged and"
    " that it does not show. How many writes it missed, and how long before it the oldest of these"
    " was acknowledged: median and most of the stale reads. The last columns are what single"
    " clients may notice: a write of their own is missing, or something that they had seen. Of the"
    " whole trial, the times before and after the fault included."
)

_COLUMNS: Final = (
    *("trial", "mode", "reads", "stale, %"),
    *("writes missed", "at most", "behind by, s", "at most"),
    *("own write missing, %", "went back, %"),
)


def table(trials: Sequence[Trial]) -> Table | None:
    """A row for each trial and mode that was read in; None if none was."""
    rows = tuple(row for trial in trials for row in _rows(trial))
    return Table(title=TITLE, said=_SAID, columns=_COLUMNS, rows=rows) if rows else None


def _rows(trial: Trial) -> Iterator[tuple[str, ...]]:
    modes = trial.head.modes
    kept = sessions(trial.operations, modes)
    for mode, found in by_mode(read_checks(trial.operations, modes, alike=True)).items():
        broken = (f"{kept.percent(mode, guarantee):.1f}" for guarantee in Guarantee)
        yield trial.name, mode, str(found.reads), f"{found.percent:.1f}", *_depths(found), *broken


def _depths(found: Staleness) -> tuple[str, ...]:
    if not found.stale:
        return "", "", "", ""
    k, t = found.versions, found.behind_s
    return f"{k.median:g}", f"{k.most:g}", f"{t.median:.2f}", f"{t.most:.2f}"

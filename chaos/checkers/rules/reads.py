"""A table of stale reads and broken session guarantees, by mode.

This is no rule: weak quorums promise neither. It shows what a choice of R and W costs readers.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.findings import Table
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.rules.sessions import Guarantee, sessions
from chaos.checkers.rules.staleness import Staleness, by_mode, read_checks

TITLE: Final = "Stale reads in the whole trial"

_SAID: Final = (
    "A read is stale if it misses a write that was acknowledged before the read began. For stale"
    " reads, the table gives how many writes they missed and how old the oldest of these was. The"
    " last two columns count reads that lacked a write which their own client had made, or had read"
    " before. All figures cover the whole trial, not only the fault."
)

_COLUMNS: Final = (
    *("trial", "mode", "reads", "stale, %"),
    *("writes missed, median", "max", "age in s, median", "max"),
    *("own write missing, %", "read before, missing, %"),
)


def table(trials: Sequence[Trial]) -> Table | None:
    """A row for each trial and mode that was read in; None if none was."""
    rows = tuple(row for trial in trials for row in _rows(trial))
    return Table(title=TITLE, said=_SAID, columns=_COLUMNS, rows=rows) if rows else None


def _rows(trial: Trial) -> Iterator[tuple[str, ...]]:
    modes = trial.head.modes
    kept = sessions(trial.operations, modes)
    for mode, found in by_mode(read_checks(trial.operations, modes)).items():
        broken = (f"{kept.percent(mode, guarantee):.1f}" for guarantee in Guarantee)
        yield trial.name, mode, str(found.reads), f"{found.percent:.1f}", *_depths(found), *broken


def _depths(found: Staleness) -> tuple[str, ...]:
    if not found.stale:
        return "", "", "", ""
    k, t = found.versions, found.behind_s
    return f"{k.median:g}", f"{k.most:g}", f"{t.median:.2f}", f"{t.most:.2f}"

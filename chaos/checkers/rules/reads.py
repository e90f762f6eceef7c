"""Tabulates stale reads and session guarantee violations by mode.

This is not a rule, because weak quorums guarantee neither fresh reads nor session consistency. The
table shows how a choice of R and W affects readers.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.findings import ReportTable
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.rules.sessions import Guarantee, find_violations
from chaos.checkers.rules.staleness import check_reads_for_staleness, staleness_by_mode
from chaos.checkers.support.objects import select_plain_objects

TITLE: Final = "Stale reads over the whole trial"

_DESCRIPTION: Final = (
    "A read is stale if it misses a write that was acknowledged before the read began. For stale"
    " reads, the table shows how many writes they missed and the age of the oldest missed write."
    " The last two columns count reads that missed a write that the same client had previously"
    " made or read. All results cover the whole trial, not only the fault."
)


def tabulate_stale_reads(trials: Sequence[Trial]) -> ReportTable | None:
    """A table of stale reads, with a row for each trial and mode; None if nothing was read."""
    rows = [row for trial in trials for row in _rows(trial)]
    return ReportTable(TITLE, _DESCRIPTION, rows) if rows else None


def _rows(trial: Trial) -> Iterator[dict[str, object]]:
    modes = trial.head.modes
    operations = select_plain_objects(trial).operations
    kept = find_violations(operations, modes)
    for mode, found in staleness_by_mode(check_reads_for_staleness(operations, modes)).items():
        depths = {
            "median_writes_missed": found.writes_missed.median,
            "most": found.writes_missed.maximum,
        }
        depths |= {"median_age_s": found.behind_s.median, "oldest_s": found.behind_s.maximum}
        yield {
            "trial": trial.name,
            "mode": mode,
            "reads": found.reads,
            "stale_percent": found.percent,
            **(depths if found.stale else dict.fromkeys(depths)),
            "own_write_missing_percent": kept.percent(mode, Guarantee.READ_YOUR_WRITES),
            "earlier_read_missing_percent": kept.percent(mode, Guarantee.MONOTONIC_READS),
        }

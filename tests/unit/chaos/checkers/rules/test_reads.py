"""The table of stale reads and session guarantee violations."""

import pytest

from chaos.checkers.rules.reads import tabulate_stale_reads
from tests.unit.chaos.checkers.histories import HistoryBuilder


def test_stale_read_table_reports_depth_and_session_violations() -> None:
    history = HistoryBuilder()
    old = history.write("old", by="c1", at=(0.1, 0.2))
    mid = history.write("mid", by="c1", at=(1.0, 1.1), after=old)
    history.write("new", by="c1", at=(2.0, 2.1), after=mid)
    history.read(old, by="c1", at=(3.1, 3.2))
    history.read(old, by="c2", at=(3.3, 3.4))
    found = tabulate_stale_reads([history.trial()])
    assert found is not None
    [row] = found.records
    assert [*row.values()][2:] == pytest.approx([2, 100, 2, 2, 2.0, 2.2, 50, 0])


def test_read_missing_acked_sibling_is_stale():
    history = HistoryBuilder()
    history.write("one", by="c1", at=(0.1, 0.2))
    history.read(history.write("other", by="c2", at=(1.0, 1.1)), by="c3", at=(2.0, 2.1))
    [row] = tabulate_stale_reads([history.trial()]).records
    assert (row["reads"], row["stale_percent"]) == (1, 100)


def test_table_omits_staleness_depth_if_all_reads_are_fresh() -> None:
    history = HistoryBuilder()
    only = history.write("only", by="c1", at=(0.1, 0.2))
    history.read(only, by="c1", at=(1.0, 1.1))
    found = tabulate_stale_reads([history.trial()])
    assert found is not None
    assert [*found.records[0].values()][3:] == [0, None, None, None, None, 0, 0]


def test_table_is_none_without_reads() -> None:
    history = HistoryBuilder()
    history.write("only", by="c1", at=(0.1, 0.2))
    assert tabulate_stale_reads([history.trial()]) is None

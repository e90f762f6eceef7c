"""What is said of reads: how stale, and whose sessions they broke."""

import pytest

from chaos.checkers.rules.reads import tabulate_stale_reads
from tests.unit.chaos.checkers.histories import Told


def test_a_read_that_misses_two_writes_of_its_own_client_is_told_with_its_depth() -> None:
    told = Told()
    old = told.write("old", by="c1", at=(0.1, 0.2))
    mid = told.write("mid", by="c1", at=(1.0, 1.1), after=old)
    told.write("new", by="c1", at=(2.0, 2.1), after=mid)
    told.read(old, by="c1", at=(3.1, 3.2))
    told.read(old, by="c2", at=(3.3, 3.4))
    found = tabulate_stale_reads([told.trial()])
    assert found is not None
    [row] = found.records
    assert [*row.values()][2:] == pytest.approx([2, 100, 2, 2, 2.0, 2.2, 50, 0])


def test_a_read_that_lacks_an_acknowledged_sibling_is_stale_here_as_in_the_rules():
    told = Told()
    told.write("one", by="c1", at=(0.1, 0.2))
    told.read(told.write("other", by="c2", at=(1.0, 1.1)), by="c3", at=(2.0, 2.1))
    [row] = tabulate_stale_reads([told.trial()]).records
    assert (row["reads"], row["stale_percent"]) == (1, 100)


def test_fresh_reads_have_no_depth() -> None:
    told = Told()
    only = told.write("only", by="c1", at=(0.1, 0.2))
    told.read(only, by="c1", at=(1.0, 1.1))
    found = tabulate_stale_reads([told.trial()])
    assert found is not None
    assert [*found.records[0].values()][3:] == [0, None, None, None, None, 0, 0]


def test_without_reads_there_is_nothing_to_tell() -> None:
    told = Told()
    told.write("only", by="c1", at=(0.1, 0.2))
    assert tabulate_stale_reads([told.trial()]) is None

"""The final read through each node must match the replicas."""

import msgspec
import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RequestOutcome
from chaos.checkers.rules import last_reads
from tests.unit.chaos.checkers.histories import LWW, SIBLINGS, HistoryBuilder, stamped


def judged(history, *reads):
    """The trial, with these operations of it as the last reads."""
    trial = history.trial()
    kept = tuple(op for op in trial.operations if op not in reads)
    return last_reads.check(msgspec.structs.replace(trial, operations=kept, last_reads=reads))


def test_every_node_must_return_all_siblings():
    history = HistoryBuilder()
    one, other = history.write("one"), history.write("other", by="c2")
    history.ends(one, other)
    whole = history.read(one, other, node="n4")
    assert judged(history, whole).verdict is LabVerdict.PASS
    outcome = judged(history, whole, history.read(one, node="n5"))
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.is_safety
    assert [one.read.node for one in outcome.breaches] == ["n5"]


@pytest.mark.violates("last_reads.RULE")
def test_empty_read_of_stored_value_fails():
    history = HistoryBuilder()
    history.ends(history.write("x"))
    assert judged(history, history.read(node="n2")).verdict is LabVerdict.FAIL


def test_failed_read_is_invalid_unless_retried():
    history = HistoryBuilder()
    x = history.write("x")
    history.ends(x)
    failed = history.read(node="n2", outcome=RequestOutcome.INFO)
    assert judged(history, failed).verdict is LabVerdict.INVALID
    assert judged(history, failed, history.read(x, node="n2")).verdict is LabVerdict.PASS


def test_divergent_replicas_are_skipped():
    history = HistoryBuilder()
    x = history.write("x")
    history.ends(x, on=["n1", "n2"])
    assert judged(history, history.read(node="n2")).verdict is LabVerdict.SKIPPED


@pytest.mark.parametrize(("mode", "verdict"), [(LWW, LabVerdict.PASS), (SIBLINGS, LabVerdict.FAIL)])
def test_only_lww_bucket_may_return_just_the_latest_value(mode, verdict):
    history = HistoryBuilder(mode=mode)
    first, last = history.write("x"), history.write("y", by="c2")
    history.ends(stamped(first, 1), stamped(last, 2))
    assert judged(history, history.read(last)).verdict is verdict


def test_value_or_tombstone_may_win_timestamp_tie():
    history = HistoryBuilder(mode=LWW)
    x = history.write("x")
    history.ends(stamped(x, 0), tombstones=1)
    assert judged(history, history.read(x)).verdict is LabVerdict.PASS
    assert judged(history, history.read()).verdict is LabVerdict.PASS

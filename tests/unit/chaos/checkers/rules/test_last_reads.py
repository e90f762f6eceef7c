"""In the end every node must show what replicas hold."""

import msgspec
import pytest

from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.recording import Outcome
from chaos.checkers.rules import last_reads
from tests.unit.chaos.checkers.histories import LWW, SIBLINGS, Told, stamped


def judged(told, *reads):
    """The trial, with these operations of it as the last reads."""
    trial = told.trial()
    kept = tuple(op for op in trial.operations if op not in reads)
    return last_reads.check(msgspec.structs.replace(trial, operations=kept, last_reads=reads))


def test_all_siblings_are_to_be_seen_through_every_node():
    told = Told()
    one, other = told.write("one"), told.write("other", by="c2")
    told.ends(one, other)
    whole = told.read(one, other, node="n4")
    assert judged(told, whole).verdict is Verdict.PASS
    outcome = judged(told, whole, told.read(one, node="n5"))
    assert outcome.verdict is Verdict.FAIL
    assert outcome.is_safety
    assert [one.read.node for one in outcome.breaches] == ["n5"]


def test_a_node_that_denies_what_is_there_is_found_out():
    told = Told()
    told.ends(told.write("x"))
    assert judged(told, told.read(node="n2")).verdict is Verdict.FAIL


def test_a_read_may_be_tried_again_and_without_an_answer_proves_nothing():
    told = Told()
    x = told.write("x")
    told.ends(x)
    failed = told.read(node="n2", outcome=Outcome.INFO)
    assert judged(told, failed).verdict is Verdict.INVALID
    assert judged(told, failed, told.read(x, node="n2")).verdict is Verdict.PASS


def test_replicas_that_differ_are_left_to_another_rule():
    told = Told()
    x = told.write("x")
    told.ends(x, on=["n1", "n2"])
    assert judged(told, told.read(node="n2")).verdict is Verdict.PASS


@pytest.mark.parametrize(("mode", "verdict"), [(LWW, Verdict.PASS), (SIBLINGS, Verdict.FAIL)])
def test_where_the_last_write_wins_it_alone_is_shown(mode, verdict):
    told = Told(mode=mode)
    first, last = told.write("x"), told.write("y", by="c2")
    told.ends(stamped(first, 1), stamped(last, 2))
    assert judged(told, told.read(last)).verdict is verdict


def test_of_a_value_and_a_tombstone_of_one_moment_either_may_be_shown():
    told = Told(mode=LWW)
    x = told.write("x")
    told.ends(stamped(x, 0), tombstones=1)
    assert judged(told, told.read(x)).verdict is Verdict.PASS
    assert judged(told, told.read()).verdict is Verdict.PASS

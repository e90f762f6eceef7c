"""Equal replicas, in time, without hints, and by themselves."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import RuleOutcome, Verdict
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.rules import convergence
from tests.unit.chaos.checkers.histories import Told, is_unknown_for, kinds, marks


def _check(told: Told) -> RuleOutcome:
    return convergence.check(told.trial())


def _converged() -> Told:
    told = Told()
    told.ends(told.write("x"))
    return told


def test_equal_replicas_in_time_pass() -> None:
    outcome = _check(_converged())
    assert outcome.verdict is Verdict.PASS
    assert outcome.numbers["equal_after_s"] == 2.0


def test_one_replica_that_differs_fails() -> None:
    told = _converged()
    told.ends(on=["n2"])
    outcome = _check(told)
    assert outcome.verdict is Verdict.FAIL
    assert (kinds(outcome), outcome.breaches[0].place) == (["differs"], ("b", "k"))
    assert outcome.breaches[0].node == "n2"


def test_a_deleted_object_that_is_being_forgotten_is_equal() -> None:
    told = Told()
    told.delete(after=told.read(told.write("x")))
    told.ends(tombstones=1, on=["n1", "n2"])
    assert _check(told).verdict is Verdict.PASS


@pytest.mark.parametrize("after_s", [None, 60.1])
def test_too_late_is_a_failure_however_equal_they_are_in_the_end(after_s: float | None) -> None:
    told = _converged()
    told.head["converged_after_s"] = after_s
    assert _check(told).verdict is Verdict.FAIL


def test_a_hint_that_is_left_fails() -> None:
    told = _converged()
    told.ends(on=["n5"], hinted_for=("n2",))
    assert [(one.kind, one.node) for one in _check(told).breaches] == [("hint", "n5")]


def test_a_copy_on_a_node_that_is_no_home_fails() -> None:
    told = _converged()
    told.ends("stray", on=["n4"])
    assert [(one.kind, one.node) for one in _check(told).breaches] == [("stray", "n4")]


def test_a_read_in_between_makes_it_invalid() -> None:
    told = _converged()
    told.head["marks"] = marks(healed=2.0, quiet=3.0, converged=5.0)
    told.read("x", at=(2.5, 3.5))
    told.read("x", at=(5.5, 5.6))
    assert _check(told).verdict is Verdict.PASS
    told.read("x", at=(4.0, 4.1), by="c9")
    outcome = _check(told)
    assert outcome.verdict is Verdict.INVALID
    assert is_unknown_for(outcome, "c9")


def test_nothing_dumped_or_a_home_left_out_is_invalid() -> None:
    trial = _converged().trial()
    assert convergence.check(_without(trial, "n1", "n2", "n3", "n4", "n5")).verdict is (
        Verdict.INVALID
    )
    assert is_unknown_for(convergence.check(_without(trial, "n3")), "b/k", "n3")
    assert convergence.check(_without(trial, "n4", "n5")).verdict is Verdict.PASS


def _without(trial: Trial, *nodes: str) -> Trial:
    final = tuple(state for state in trial.final if state.node not in nodes)
    return Trial(head=trial.head, operations=trial.operations, final=final)


def test_a_value_that_expires_between_two_dumps_is_no_difference():
    told = Told()
    told.ends(told.write("x"))
    state = told.states["k", "n3"]
    told.states["k", "n3"] = replace(state, values=(replace(state.values[0], deleted=True),))
    assert convergence.check(told.trial()).verdict is Verdict.PASS

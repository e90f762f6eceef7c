"""Replicas must converge in time, without leftover hints and without read repair."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.rules import convergence
from tests.unit.chaos.checkers.histories import HistoryBuilder, is_unknown_for, kinds, marks


def _check(history: HistoryBuilder) -> RuleOutcome:
    return convergence.check(history.trial())


def _converged() -> HistoryBuilder:
    history = HistoryBuilder()
    history.ends(history.write("x"))
    return history


def test_timely_convergence_passes() -> None:
    outcome = _check(_converged())
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.numbers["equal_after_s"] == 2.0


@pytest.mark.violates("convergence.RULE")
def test_divergent_replica_fails() -> None:
    history = _converged()
    history.ends(on=["n2"])
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.FAIL
    assert (kinds(outcome), outcome.breaches[0].place) == (["differs"], ("b", "k"))
    assert outcome.breaches[0].node == "n2"


def test_partially_reaped_tombstone_passes() -> None:
    history = HistoryBuilder()
    history.delete(after=history.read(history.write("x")))
    history.ends(tombstones=1, on=["n1", "n2"])
    assert _check(history).verdict is LabVerdict.PASS


@pytest.mark.parametrize("after_s", [None, 60.1])
def test_late_convergence_fails(after_s: float | None) -> None:
    history = _converged()
    history.head["converged_after_s"] = after_s
    assert _check(history).verdict is LabVerdict.FAIL


def test_leftover_hint_fails() -> None:
    history = _converged()
    history.ends(on=["n5"], hinted_for=("n2",))
    assert [(one.kind, one.node) for one in _check(history).breaches] == [("hint", "n5")]


def test_copy_on_non_primary_fails() -> None:
    history = _converged()
    history.ends("stray", on=["n4"])
    assert [(one.kind, one.node) for one in _check(history).breaches] == [("stray", "n4")]


def test_read_while_waiting_for_convergence_makes_trial_invalid() -> None:
    history = _converged()
    history.head["marks"] = marks(healed=2.0, quiet=3.0, converged=5.0)
    history.read("x", at=(2.5, 3.5))
    history.read("x", at=(5.5, 5.6))
    assert _check(history).verdict is LabVerdict.PASS
    history.read("x", at=(4.0, 4.1), by="c9")
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "c9")


def test_missing_primary_dump_is_invalid() -> None:
    trial = _converged().trial()
    assert convergence.check(_without(trial, "n1", "n2", "n3", "n4", "n5")).verdict is (
        LabVerdict.INVALID
    )
    assert is_unknown_for(convergence.check(_without(trial, "n3")), "b/k", "n3")
    assert convergence.check(_without(trial, "n4", "n5")).verdict is LabVerdict.PASS


def _without(trial: Trial, *nodes: str) -> Trial:
    final = tuple(state for state in trial.final if state.node not in nodes)
    return Trial(head=trial.head, operations=trial.operations, final=final)


def test_value_expiring_between_dumps_passes():
    history = HistoryBuilder()
    history.ends(history.write("x"))
    state = history.states["k", "n3"]
    history.states["k", "n3"] = replace(state, values=(replace(state.values[0], deleted=True),))
    assert convergence.check(history.trial()).verdict is LabVerdict.PASS

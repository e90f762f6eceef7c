"""The experiment (E19) that looks for non-linearizable histories with strict quorums."""

from collections.abc import Iterable

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.linearizability import history_check
from chaos.checkers.linearizability.history_check import SearchGivenUp
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Operation
from chaos.experiments.catalogue.quorum_is_not_atomic import (
    ALL,
    EVERY_KEY_WAS_CHECKED,
    NON_LINEARIZABLE_HISTORY_FOUND,
    ONE,
    QUORUM,
    QuorumIsNotAtomic,
)
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault
from tests.unit.chaos.experiments.findings import observed, rule
from tests.unit.chaos.experiments.recordings import recording


def make_history() -> HistoryBuilder:
    """Requests are delayed from 1 s on."""
    delayed = fault("latency", 1.0, 9.0, "n1>n2")
    return HistoryBuilder(mode=QUORUM, head={"modes": (QUORUM, ONE, ALL), "faults": (delayed,)})


def conclude(history: HistoryBuilder) -> Findings:
    return QuorumIsNotAtomic().conclude(recording(history.trial()))


def explained(history: HistoryBuilder, key: str) -> None:
    """A race in which the new value came and stayed."""
    old = history.write("old", key=key, by="w", at=(0.1, 0.2))
    new = history.write("new", key=key, by="w", at=(2.0, 2.1), after=old)
    history.read(old, key=key, by="r1", at=(2.01, 2.02))
    history.read(new, key=key, by="r2", at=(2.03, 2.04))
    history.read(new, key=key, by="r1", at=(2.05, 2.06))


def went_back(history: HistoryBuilder, key: str, *, begun_s: float = 3.0) -> None:
    """A race in which one saw the new value, and then another the old one."""
    old = history.write("old", key=key, by="w", at=(0.3, 0.4))
    at_s = begun_s
    new = history.write("new", key=key, by="w", at=(at_s, at_s + 0.1), after=old)
    history.read(new, key=key, by="r1", node="n2", at=(at_s + 0.01, at_s + 0.02))
    history.read(old, key=key, by="r2", node="n3", at=(at_s + 0.03, at_s + 0.04))


def test_read_inversion_is_detected_and_drawn() -> None:
    history = make_history()
    explained(history, "k1")
    went_back(history, "k2")
    found = conclude(history)
    assert rule(found, NON_LINEARIZABLE_HISTORY_FOUND).verdict is LabVerdict.PASS
    assert (
        rule(found, NON_LINEARIZABLE_HISTORY_FOUND).checked,
        rule(found, NON_LINEARIZABLE_HISTORY_FOUND).numbers,
    ) == (2, {"not_linearizable": 1})
    [drawn] = found.lanes
    assert drawn.highlight == rule(found, NON_LINEARIZABLE_HISTORY_FOUND).evidence == (5, 6, 7, 8)
    assert "r1 used n2, r2 used n3" in drawn.description
    assert "in flight until 3.100 s" in drawn.description


@pytest.mark.violates("quorum_is_not_atomic.NON_LINEARIZABLE_HISTORY_FOUND")
def test_trial_without_linearizability_violation_is_invalid() -> None:
    history = make_history()
    explained(history, "k1")
    found = conclude(history)
    assert rule(found, NON_LINEARIZABLE_HISTORY_FOUND).verdict is LabVerdict.INVALID
    assert not found.lanes


def test_read_inversion_before_delay_is_injected_is_ignored() -> None:
    history = make_history()
    explained(history, "k1")
    went_back(history, "k2", begun_s=0.5)
    assert rule(conclude(history), NON_LINEARIZABLE_HISTORY_FOUND).verdict is LabVerdict.INVALID


def test_stale_single_replica_read_is_counted() -> None:
    history = make_history()
    explained(history, "k1")
    history.mode = ONE
    old = history.write("old", key="k2", by="w", at=(0.1, 0.2))
    history.write("new", key="k2", by="w", at=(2.0, 2.1), after=old)
    history.read(old, key="k2", by="r1", at=(2.2, 2.3))
    found = conclude(history)
    assert (1, 1, 1, 1) in observed(found, "r", "w", "stale", "reads")


def test_read_inversion_despite_reading_all_replicas_violates_prediction() -> None:
    history = make_history()
    history.mode = ALL
    went_back(history, "k1")
    figures = {figure.group: figure for figure in conclude(history).measurements}
    assert not figures[ALL.name].is_as_predicted


def test_diagram_prefers_counterexample_with_two_readers() -> None:
    history = make_history()
    old = history.write("old", key="k1", by="w", at=(0.1, 0.2))
    new = history.write("new", key="k1", by="w", at=(2.0, 2.1), after=old)
    history.read(new, key="k1", by="r1", at=(2.01, 2.02))
    history.read(old, key="k1", by="r1", at=(2.08, 2.09))
    went_back(history, "k2")
    [drawn] = conclude(history).lanes
    assert drawn.title.endswith("k2 is not linearizable")


@pytest.mark.violates("quorum_is_not_atomic.EVERY_KEY_WAS_CHECKED")
def test_abandoned_linearizability_check_makes_trial_invalid(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def give_up(operations: Iterable[Operation]) -> dict[tuple[str, str], SearchGivenUp]:
        return {op.bucket_and_key: SearchGivenUp(steps=1) for op in operations}

    history = make_history()
    went_back(history, "k1")
    assert rule(conclude(history), EVERY_KEY_WAS_CHECKED).verdict is LabVerdict.PASS
    monkeypatch.setattr(history_check, "check_each_key_linearizable", give_up)
    assert rule(conclude(history), EVERY_KEY_WAS_CHECKED).verdict is LabVerdict.INVALID


def test_stale_quorum_read_is_not_blamed_on_a_single_acknowledgement() -> None:
    history = make_history()
    old = history.write("old", key="k2", by="w", at=(0.1, 0.2))
    history.write("new", key="k2", by="w", at=(2.0, 2.1), after=old)
    history.read(old, key="k2", by="r1", at=(2.2, 2.3))
    [drawn] = conclude(history).lanes
    assert "one primary" not in drawn.description

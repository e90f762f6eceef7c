"""What E19 concludes: which histories it takes for proofs, and when it says nothing."""

from collections.abc import Iterable

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.linearizability import history_check
from chaos.checkers.linearizability.history_check import SearchGivenUp
from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.recording import Operation
from chaos.experiments.catalogue.quorum_is_not_atomic import (
    ALL,
    DECIDED,
    FOUND,
    ONE,
    QUORUM,
    QuorumIsNotAtomic,
)
from tests.unit.chaos.checkers.histories import Told, fault
from tests.unit.chaos.experiments.findings import observed, rule
from tests.unit.chaos.experiments.recordings import recording


def told() -> Told:
    """Requests are delayed from 1 s on."""
    delayed = fault("latency", 1.0, 9.0, "n1>n2")
    return Told(mode=QUORUM, head={"modes": (QUORUM, ONE, ALL), "faults": (delayed,)})


def conclude(made_up: Told) -> Findings:
    return QuorumIsNotAtomic().conclude(recording(made_up.trial()))


def explained(made_up: Told, key: str) -> None:
    """A race in which the new value came and stayed."""
    old = made_up.write("old", key=key, by="w", at=(0.1, 0.2))
    new = made_up.write("new", key=key, by="w", at=(2.0, 2.1), after=old)
    made_up.read(old, key=key, by="r1", at=(2.01, 2.02))
    made_up.read(new, key=key, by="r2", at=(2.03, 2.04))
    made_up.read(new, key=key, by="r1", at=(2.05, 2.06))


def went_back(made_up: Told, key: str, *, begun_s: float = 3.0) -> None:
    """A race in which one saw the new value, and then another the old one."""
    old = made_up.write("old", key=key, by="w", at=(0.3, 0.4))
    at_s = begun_s
    new = made_up.write("new", key=key, by="w", at=(at_s, at_s + 0.1), after=old)
    made_up.read(new, key=key, by="r1", node="n2", at=(at_s + 0.01, at_s + 0.02))
    made_up.read(old, key=key, by="r2", node="n3", at=(at_s + 0.03, at_s + 0.04))


def test_a_read_that_goes_back_in_time_is_found_and_drawn() -> None:
    made_up = told()
    explained(made_up, "k1")
    went_back(made_up, "k2")
    found = conclude(made_up)
    assert rule(found, FOUND).verdict is Verdict.PASS
    assert (rule(found, FOUND).checked, rule(found, FOUND).numbers) == (2, {"not_linearizable": 1})
    [drawn] = found.lanes
    assert drawn.highlight == rule(found, FOUND).evidence == (5, 6, 7, 8)
    assert "r1 asked n2, r2 asked n3" in drawn.description
    assert "still under way until 3.100 s" in drawn.description


def test_histories_that_can_be_explained_show_nothing() -> None:
    made_up = told()
    explained(made_up, "k1")
    found = conclude(made_up)
    assert rule(found, FOUND).verdict is Verdict.INVALID
    assert not found.lanes


def test_a_race_before_anything_was_delayed_does_not_count() -> None:
    made_up = told()
    explained(made_up, "k1")
    went_back(made_up, "k2", begun_s=0.5)
    assert rule(conclude(made_up), FOUND).verdict is Verdict.INVALID


def test_reading_one_replica_may_miss_it() -> None:
    made_up = told()
    explained(made_up, "k1")
    made_up.mode = ONE
    old = made_up.write("old", key="k2", by="w", at=(0.1, 0.2))
    made_up.write("new", key="k2", by="w", at=(2.0, 2.1), after=old)
    made_up.read(old, key="k2", by="r1", at=(2.2, 2.3))
    found = conclude(made_up)
    assert (1, 1, 1, 1) in observed(found, "r", "w", "stale", "reads")


def test_reading_all_replicas_is_predicted_to_go_back_never() -> None:
    made_up = told()
    made_up.mode = ALL
    went_back(made_up, "k1")
    figures = {figure.group: figure for figure in conclude(made_up).measurements}
    assert not figures[ALL.name].is_as_predicted


def test_the_clearest_proof_has_two_readers() -> None:
    made_up = told()
    old = made_up.write("old", key="k1", by="w", at=(0.1, 0.2))
    new = made_up.write("new", key="k1", by="w", at=(2.0, 2.1), after=old)
    made_up.read(new, key="k1", by="r1", at=(2.01, 2.02))
    made_up.read(old, key="k1", by="r1", at=(2.08, 2.09))
    went_back(made_up, "k2")
    [drawn] = conclude(made_up).lanes
    assert drawn.title.endswith("k2")


def test_of_keys_whose_search_was_given_up_nothing_is_said(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def give_up(operations: Iterable[Operation]) -> dict[tuple[str, str], SearchGivenUp]:
        return {op.bucket_and_key: SearchGivenUp(steps=1) for op in operations}

    made_up = told()
    went_back(made_up, "k1")
    assert rule(conclude(made_up), DECIDED).verdict is Verdict.PASS
    monkeypatch.setattr(history_check, "check_each_key_linearizable", give_up)
    assert rule(conclude(made_up), DECIDED).verdict is Verdict.INVALID

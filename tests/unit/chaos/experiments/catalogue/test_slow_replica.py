"""The slow replica experiment: which requests wait, and that the node stays marked up."""

from itertools import product

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Action, KeyPlacement
from chaos.experiments.catalogue.slow_replica import (
    ALL,
    FULL_QUORUM_WAITS,
    ONE,
    SLOW_NODE_IS_NOT_SUSPECTED,
    SMALLER_QUORUM_DOES_NOT_WAIT,
    TWO,
    SlowReplica,
)
from tests.unit.chaos.checkers.histories import (
    PRIMARIES,
    HistoryBuilder,
    fault,
    is_unknown_for,
    marks,
    placed,
)
from tests.unit.chaos.experiments.findings import looked, rule
from tests.unit.chaos.experiments.recordings import recording

SLOW = PRIMARIES[2]
LINKS = tuple(f"{a}>{b}" for a, b in product(("n1", "n2"), (SLOW,)))
MODES = (ONE, TWO, ALL)

MS = 0.001


def findings_for(
    *, all_ms: float = 240, two_ms: float = 6, usual_ms: float = 5, up: float = 5, hints: float = 0
) -> Findings:
    """n3 is slow from 2 to 12 s; `near` has a primary there, `far` has none."""
    history = HistoryBuilder()
    for mode in MODES:
        history.mode = mode
        near_ms = all_ms if mode is ALL else two_ms
        for number in range(5):
            at_s = 5.0 + number
            for key, took_ms in (("near", near_ms), ("far", usual_ms)):
                at = (at_s, at_s + MS * took_ms)
                history.add(Action.GET, key=key, node="n2", at=at, shows=())
                history.write(f"{mode.name} {number}", key=key, node="n2", at=at)
    history.head = {
        "modes": MODES,
        "faults": (fault("latency", 2.0, 12.0, *LINKS),),
        "marks": marks(warm=0.5, healed=12.0, quiet=14.0),
        "placements": (
            placed("near"),
            KeyPlacement(
                bucket="b", key="far", primaries=("n1", "n2", "n4"), stand_ins=("n3", "n5")
            ),
        ),
    }
    history.samples = [
        looked(1.0, n1={"hints_stored_total": 0.0}),
        looked(6.0, n1={"hints_stored_total": hints, "up": up}),
    ]
    return SlowReplica().conclude(recording(history.trial()))


def test_only_requests_needing_all_replicas_are_delayed() -> None:
    findings = findings_for()
    assert [outcome.verdict for outcome in findings.rules] == [LabVerdict.PASS] * 3
    assert all(figure.is_as_predicted for figure in findings.measurements)


@pytest.mark.violates("slow_replica.FULL_QUORUM_WAITS")
def test_full_quorum_response_faster_than_delay_fails() -> None:
    outcome = rule(findings_for(all_ms=60), FULL_QUORUM_WAITS)
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence


@pytest.mark.violates("slow_replica.SMALLER_QUORUM_DOES_NOT_WAIT")
def test_waiting_for_extra_replica_fails() -> None:
    assert rule(findings_for(two_ms=220), SMALLER_QUORUM_DOES_NOT_WAIT).verdict is LabVerdict.FAIL


def test_excessive_wait_violates_prediction() -> None:
    assert not all(figure.is_as_predicted for figure in findings_for(all_ms=900).measurements)


def test_general_slowdown_is_not_attributed_to_slow_replica() -> None:
    findings = findings_for(two_ms=141, usual_ms=140, all_ms=375)
    assert rule(findings, SMALLER_QUORUM_DOES_NOT_WAIT).verdict is LabVerdict.PASS
    assert all(figure.is_as_predicted for figure in findings.measurements)


def test_overloaded_machine_makes_trial_invalid() -> None:
    outcome = rule(findings_for(two_ms=700, usual_ms=690, all_ms=900), SMALLER_QUORUM_DOES_NOT_WAIT)
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "690")


@pytest.mark.violates("slow_replica.SLOW_NODE_IS_NOT_SUSPECTED")
def test_slow_node_marked_down_fails() -> None:
    assert rule(findings_for(up=4), SLOW_NODE_IS_NOT_SUSPECTED).verdict is LabVerdict.FAIL


def test_hints_for_slow_node_fail() -> None:
    outcome = rule(findings_for(hints=20), SLOW_NODE_IS_NOT_SUSPECTED)
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.numbers["hints_stored"] == 20

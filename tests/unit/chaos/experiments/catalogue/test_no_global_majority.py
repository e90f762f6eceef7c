"""The experiment in which each node reaches a different part of the cluster."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.experiments.catalogue.no_global_majority import (
    BRIDGE,
    PEER_STATUS_IS_STABLE,
    RING,
    SHAPES,
    NoGlobalMajority,
)
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked, rows, rule
from tests.unit.chaos.experiments.recordings import named, recording


def findings_for(*, changes: float = 0.0, known: bool = True) -> Findings:
    """Two cuts from 10 to 42 s; n1 changes its mind so often once all know of them."""
    history = HistoryBuilder()
    history.write("w", at=(15.0, 15.1))
    history.head = {
        "cut": "drop",
        "marks": marks(broken=10.0, healed=42.0, **({"settled": 12.0} if known else {})),
    }
    history.samples = [
        looked(at_s, **{node: {"opinions_changed_total": 4.0} for node in NODES[1:]}, n1=one)
        for at_s, one in (
            (12.1, {"opinions_changed_total": 0.0}),
            (12.2, {"opinions_changed_total": 4.0}),
            (41.9, {"opinions_changed_total": 4.0 + changes}),
        )
    ]
    trials = []
    for name, (cut, _) in SHAPES.items():
        history.head["faults"] = (fault("cut", 10.0, 42.0, *map(str, cut.directions(NODES))),)
        trials.append(named(history.trial(), name))
    return NoGlobalMajority().conclude(recording(*trials))


@pytest.mark.parametrize("shape", [RING, BRIDGE])
def test_stable_peer_status_passes(shape: str) -> None:
    assert rule(findings_for(changes=2.0), PEER_STATUS_IS_STABLE, shape).verdict is LabVerdict.PASS


@pytest.mark.violates("no_global_majority.PEER_STATUS_IS_STABLE")
def test_flapping_peer_status_fails() -> None:
    outcome = rule(findings_for(changes=60.0), PEER_STATUS_IS_STABLE, RING)
    assert outcome.verdict is LabVerdict.FAIL
    assert round(outcome.numbers["changes_per_node_and_minute"], 1) == 24.2


def test_undetected_partition_makes_trial_invalid() -> None:
    assert (
        rule(findings_for(known=False), PEER_STATUS_IS_STABLE, RING).verdict is LabVerdict.INVALID
    )


def test_tables_list_reachable_nodes_per_coordinator() -> None:
    ring, bridge = findings_for().tables
    assert [row[:2] for row in rows(ring)[:2]] == [("n1", "n1 n2 n5"), ("n2", "n1 n2 n3")]
    assert [row[1] for row in rows(bridge)] == [
        "n1 n2 n3",
        "n1 n2 n3",
        "n1 n2 n3 n4 n5",
        "n3 n4 n5",
        "n3 n4 n5",
    ]

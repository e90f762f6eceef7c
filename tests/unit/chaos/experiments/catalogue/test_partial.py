"""The partial cut experiment: two disconnected replicas converge through other nodes."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.experiments.catalogue.partial import (
    EQUAL,
    MODES,
    REPLICAS_CONVERGE_DURING_CUT,
    PartialSplit,
)
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked, observed, rule
from tests.unit.chaos.experiments.recordings import recording

STRICT = MODES[0]


def findings_for(*, equal: bool = True, asked: str = "n1") -> Findings:
    """A cut from 10 to 25 s, one write while it was known, to an object of n1, n2 and n3."""
    history = HistoryBuilder(mode=STRICT)
    history.write("w", at=(15.0, 15.1), node=asked)
    took = {f"{EQUAL}{mode.name}": 1.5 for mode in MODES}
    if not equal:
        del took[f"{EQUAL}{STRICT.name}"]
    history.head = {
        "cut": "drop",
        "modes": MODES,
        "figures": took,
        "faults": (fault("cut", 10.0, 25.0, "n1->n2", "n2->n1"),),
        "marks": marks(broken=10.0, settled=12.0, healed=25.0),
    }
    history.samples = [
        looked(at_s, **{node: {"hints_delivered_total": hints} for node in NODES})
        for at_s, hints in ((9.0, 1.0), (12.0, 1.0), (24.0, 3.0), (27.0, 50.0))
    ]
    return PartialSplit().conclude(recording(history.trial()))


def test_convergence_through_other_nodes_passes() -> None:
    findings = findings_for()
    assert rule(findings, REPLICAS_CONVERGE_DURING_CUT).verdict is LabVerdict.PASS
    assert observed(findings, "time_to_converge_s", "hints_delivered_meanwhile") == [(1.5, 10)]


@pytest.mark.violates("partial.REPLICAS_CONVERGE_DURING_CUT")
def test_failure_to_converge_during_partition_fails() -> None:
    findings = findings_for(equal=False)
    outcome = rule(findings, REPLICAS_CONVERGE_DURING_CUT)
    assert outcome.verdict is LabVerdict.FAIL
    late = [one.group for one in findings.measurements if one.measured is None]
    assert late == ["strict 3/2/2"]


def test_trial_without_relayed_writes_is_invalid() -> None:
    assert (
        rule(findings_for(asked="n3"), REPLICAS_CONVERGE_DURING_CUT).verdict is LabVerdict.INVALID
    )

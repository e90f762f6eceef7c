"""The kill storm experiment: restart times, and availability during the outages."""

import msgspec
import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RecordedFault
from chaos.experiments.catalogue.kill_storm import (
    KILLED_NODES_RECOVER,
    RECOVERS_S_MAX,
    STRICT,
    KillStorm,
)
from tests.unit.chaos.checkers.histories import FAIL, NODES, OK, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import rule
from tests.unit.chaos.experiments.recordings import recording


def kill(node: str, from_s: float, until_s: float, *, back_after_s: float = 1.0) -> RecordedFault:
    known = fault("kill", from_s, until_s, node)
    assert known.ended is not None
    ended = msgspec.structs.replace(known.ended, until_s=until_s + back_after_s)
    return msgspec.structs.replace(known, ended=ended)


def findings_for(*, back_after_s: float = 1.0, answered: bool = True) -> Findings:
    """Every node is killed, then n1 and n2, primaries of the key as n3 is, then all together."""
    history = HistoryBuilder(mode=STRICT)
    history.write("x", at=(1.0, 1.1), node="n3")
    history.read(at=(5.1, 5.2), node="n3")
    for node in NODES:
        outcome = OK if answered and node == "n3" else FAIL
        history.read(at=(13.0, 13.1), node=node, outcome=outcome)
    history.head = {
        "modes": (STRICT,),
        "faults": (
            *(kill(node, 5.0, 6.0, back_after_s=back_after_s) for node in NODES),
            kill("n1", 10.0, 16.0),
            kill("n2", 10.1, 15.0),
            *(kill(node, 16.9, 16.95, back_after_s=0.05) for node in NODES),
        ),
        "marks": marks(warm=0.5, settled=12.0, healed=17.0, quiet=18.0),
    }
    return KillStorm().conclude(recording(history.trial()))


def test_slowest_restart_time_is_reported() -> None:
    outcome = rule(findings_for(back_after_s=1.5), KILLED_NODES_RECOVER)
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.checked == 12
    assert outcome.numbers["slowest_start_s"] == 1.5


@pytest.mark.violates("kill_storm.KILLED_NODES_RECOVER")
def test_slow_restart_fails() -> None:
    outcome = rule(findings_for(back_after_s=RECOVERS_S_MAX + 1), KILLED_NODES_RECOVER)
    assert outcome.verdict is LabVerdict.FAIL
    assert (len(outcome.breaches), outcome.numbers["slowest_start_s"]) == (5, 21)


@pytest.mark.parametrize(("answered", "measured"), [(False, 0.0), (True, 33.3)])
def test_strict_quorum_is_predicted_to_fail_with_two_primaries_down(
    answered: bool, measured: float
) -> None:
    [row] = findings_for(answered=answered).availability
    assert (row.action, row.requests) == ("read", 3), "who asks the dead is not counted"
    assert (round(row.measured, 1), row.predicted) == (measured, 0.0)
    assert row.is_as_predicted is not answered

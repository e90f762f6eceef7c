"""The frozen node experiment: blocked requests, late writes and rejoining."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.experiments.catalogue.frozen_node import (
    MODES,
    RESUMED_NODE_IS_UP,
    FrozenNode,
)
from chaos.report.sentences import describe_findings
from tests.unit.chaos.checkers.histories import (
    INFO,
    PRIMARIES,
    HistoryBuilder,
    fault,
    marks,
)
from tests.unit.chaos.experiments.findings import looked, measured, rule
from tests.unit.chaos.experiments.recordings import recording

FROZEN = PRIMARIES[0]
STRICT, _, ALL = MODES


def findings_for(
    *, history: HistoryBuilder | None = None, back_at_s: float | None = 11.0
) -> Findings:
    """n1 stands still from 2 to 10 s; from `back_at_s` on all take it for up."""
    history = history or HistoryBuilder(mode=STRICT)
    history.head = {
        "modes": MODES,
        "faults": (fault("pause", 2.0, 10.0, FROZEN),),
        "marks": marks(warm=0.5, settled=4.0, healed=10.0, quiet=30.0),
    }
    doubt = {node: {"up": 4.0} for node in ("n2", "n3", "n4", "n5")}
    history.samples = [looked(1.0), looked(5.0, **doubt)]
    for at_s in (10.5, 11.0, 25.0):
        is_back = back_at_s is not None and at_s >= back_at_s
        history.samples.append(looked(at_s) if is_back else looked(at_s, **doubt))
    return FrozenNode().conclude(recording(history.trial()))


def test_timely_rejoin_passes() -> None:
    findings = findings_for()
    assert rule(findings, RESUMED_NODE_IS_UP).verdict is LabVerdict.PASS
    assert measured(findings)["until_all_saw_all_as_up_s"] == pytest.approx(1.0)


@pytest.mark.parametrize("back_at_s", [None, 25.0])
@pytest.mark.violates("frozen_node.RESUMED_NODE_IS_UP")
def test_late_or_missing_rejoin_fails(back_at_s: float | None) -> None:
    assert rule(findings_for(back_at_s=back_at_s), RESUMED_NODE_IS_UP).verdict is LabVerdict.FAIL


def test_first_second_availability_matches_prediction() -> None:
    history = HistoryBuilder(mode=STRICT)
    history.write("through another primary", node="n2", at=(2.1, 2.2))
    history.write("handed to who stands still", node="n4", at=(2.1, 3.1), outcome=INFO)
    history.read(node="n2", at=(2.2, 2.3))
    history.write("later", node="n2", at=(3.5, 3.6), outcome=INFO)
    found = {figure.name: figure for figure in findings_for(history=history).measurements}
    writes = found["writes_answered_in_the_first_second_percent"]
    reads = found["reads_answered_in_the_first_second_percent"]
    assert (writes.measured, writes.predicted) == (50.0, 100.0)
    assert (reads.measured, reads.predicted) == (100.0, 100.0)


def test_hedged_requests_are_predicted_to_succeed_in_the_first_second() -> None:
    history = HistoryBuilder(mode=ALL)
    history.write("forwarded", node="n4", at=(2.1, 3.1), outcome=INFO)
    history.read(node="n2", at=(2.2, 2.4))
    reads, writes, *_ = findings_for(history=history).measurements
    assert (reads.predicted, writes.predicted) == (100, 100)
    assert not writes.is_as_predicted


def test_writes_first_seen_after_resume_are_counted() -> None:
    history = HistoryBuilder(mode=STRICT)
    early = history.write("early", node="n1", at=(3.0, 4.0), outcome=INFO)
    late = history.write("late", node="n1", at=(3.0, 4.1), outcome=INFO)
    history.write("never", node="n1", at=(3.0, 4.2), outcome=INFO)
    history.read(early, node="n2", at=(5.0, 5.1))
    history.read(early, late, node="n2", at=(10.5, 10.6))
    findings = findings_for(history=history)
    assert measured(findings)["writes_without_an_answer"] == 3
    assert measured(findings)["writes_seen_only_afterwards"] == 1


def test_time_to_rejoin_is_reported_as_an_upper_bound() -> None:
    assert "as up within 1 s after that, in samples" in describe_findings(findings_for())

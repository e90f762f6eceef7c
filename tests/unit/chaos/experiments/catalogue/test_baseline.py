"""The baseline experiment: availability, and latency with and without proxies."""

import msgspec
import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Recording, RequestOutcome, Trial
from chaos.experiments.catalogue.baseline import DIRECT, MESH, Baseline
from chaos.experiments.runner.judging import MEASUREMENTS_MATCH_PREDICTIONS, judge_run
from tests.unit.chaos.checkers.histories import HistoryBuilder, probe
from tests.unit.chaos.experiments.findings import observed, rows
from tests.unit.chaos.experiments.recordings import recording


def trial(name: str, took_ms: float, *, unanswered: int = 0) -> Trial:
    """A hundred reads and as many writes; reads take half as long."""
    history = HistoryBuilder(head={"name": name, "probes": (probe("leak test"),)})
    for number in range(100):
        at_s = 1 + number / 10
        history.write(f"v{number}", key=f"k{number}", at=(at_s, at_s + took_ms / 1000))
        history.read(
            history.operations[-1], key=f"k{number}", at=(at_s + 0.05, at_s + 0.05 + took_ms / 2000)
        )
        history.ends(history.operations[-2], key=f"k{number}")
    for number in range(unanswered):
        history.read(key=f"k{number}", outcome=RequestOutcome.INFO)
    return history.trial()


def both(*, unanswered: int = 0) -> Recording:
    return recording(trial(MESH, 4.0, unanswered=unanswered), trial(DIRECT, 2.0))


def findings_for(run: Recording) -> Findings:
    return Baseline().conclude(run)


def test_healthy_cluster_passes() -> None:
    judgement = judge_run(Baseline(), both())
    assert judgement.verdict is LabVerdict.PASS
    names = "answered_percent", "with_proxies_ms", "without_ms"
    assert observed(judgement.findings, *names) == [pytest.approx((100, 4, 2))]


def test_availability_below_threshold_fails() -> None:
    judgement = judge_run(Baseline(), both(unanswered=2))
    assert judgement.verdict is LabVerdict.FAIL
    outcomes = [
        rule
        for rule in judgement.findings.rules
        if rule.rule == MEASUREMENTS_MATCH_PREDICTIONS.name
    ]
    assert {one.trial: one.verdict for one in outcomes} == {
        MESH: LabVerdict.FAIL,
        DIRECT: LabVerdict.PASS,
    }


def test_each_trial_has_separate_measurement() -> None:
    figures = findings_for(both(unanswered=1)).measurements
    assert [figure.trial for figure in figures] == [MESH, DIRECT]
    assert [figure.is_as_predicted for figure in figures] == [True, True]


def test_table_compares_proxied_and_direct_latency() -> None:
    [table] = findings_for(both()).tables
    assert [row[0] for row in rows(table)] == ["read, p50", "read, p99", "write, p50", "write, p99"]
    assert [row["with_proxies_ms"] for row in table.records] == pytest.approx([2, 2, 4, 4])
    assert [row["without_ms"] for row in table.records] == pytest.approx([1, 1, 2, 2])


def test_preload_is_excluded_from_latency() -> None:
    slow = trial(MESH, 4.0)
    preloads = [
        msgspec.structs.replace(op, returned_s=op.returned_s + 9, note="preload")
        for op in slow.operations
    ]
    run = recording(
        msgspec.structs.replace(slow, operations=(*preloads, *slow.operations)), trial(DIRECT, 2.0)
    )
    assert rows(findings_for(run).tables[0])[-1][1:] == pytest.approx((4, 2))

"""Detection of crashes and failed background tasks, per process."""

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import ClusterSample, Trial
from chaos.checkers.rules import health
from chaos.checkers.support.processes import samples_by_process
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, sample


def test_clean_logs_and_no_task_failures_pass() -> None:
    outcome = health.check(HistoryBuilder().trial())
    assert outcome.verdict is LabVerdict.PASS
    assert (outcome.checked, outcome.numbers) == (10, {"nodes": 5})


@pytest.mark.violates("health.RULE")
def test_logged_crash_fails_with_log_line() -> None:
    history = HistoryBuilder(head={"problems": ("n2: Traceback (most recent call last)",)})
    outcome = health.check(history.trial())
    assert outcome.verdict is LabVerdict.FAIL
    assert [one.description for one in outcome.breaches] == list(history.head["problems"])


def test_task_failure_before_restart_fails() -> None:
    history = HistoryBuilder()
    history.samples = [sample(1.0, task_failures_total=2.0), sample(2.0, os_pid=2.0)]
    outcome = health.check(history.trial())
    assert outcome.verdict is LabVerdict.FAIL
    assert [one.node for one in outcome.breaches] == list(history.trial().head.nodes)


def test_trial_without_samples_is_invalid() -> None:
    assert health.check(Trial(head=HistoryBuilder().trial().head)).verdict is LabVerdict.INVALID


def test_samples_without_task_failure_count_are_invalid() -> None:
    history = HistoryBuilder()
    history.samples = [ClusterSample(at_s=1.0, nodes={node: {"os_pid": 1.0} for node in NODES})]
    assert health.check(history.trial()).verdict is LabVerdict.INVALID


def test_samples_are_grouped_by_pid() -> None:
    looks = [sample(at_s, os_pid=pid) for at_s, pid in ((1.0, 7.0), (2.0, 7.0), (3.0, 8.0))]
    found = [(life.node, life.at_s[0], life.at_s[-1]) for life in samples_by_process(looks)]
    assert found[: len(NODES)] == [(node, 1.0, 2.0) for node in NODES]
    assert found[len(NODES) :] == [(node, 3.0, 3.0) for node in NODES]

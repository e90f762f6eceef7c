"""Crashes, failed jobs and growth, each by the process it happened in."""

from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.recording import ClusterSample, Trial
from chaos.checkers.rules import health
from chaos.checkers.support.processes import samples_by_process
from tests.unit.chaos.checkers.histories import NODES, Told, sample


def test_quiet_logs_and_no_failed_job_pass() -> None:
    outcome = health.check(Told().trial())
    assert outcome.verdict is Verdict.PASS
    assert (outcome.checked, outcome.numbers) == (10, {"nodes": 5})


def test_a_crash_in_a_log_fails_with_its_line() -> None:
    told = Told(head={"problems": ("n2: Traceback (most recent call last)",)})
    outcome = health.check(told.trial())
    assert outcome.verdict is Verdict.FAIL
    assert [one.description for one in outcome.breaches] == list(told.head["problems"])


def test_a_job_that_failed_in_a_life_that_is_over_fails() -> None:
    told = Told()
    told.samples = [sample(1.0, task_failures_total=2.0), sample(2.0, os_pid=2.0)]
    outcome = health.check(told.trial())
    assert outcome.verdict is Verdict.FAIL
    assert [one.node for one in outcome.breaches] == list(told.trial().head.nodes)


def test_a_trial_in_which_nobody_looked_proves_nothing() -> None:
    assert health.check(Trial(head=Told().trial().head)).verdict is Verdict.INVALID


def test_looks_that_did_not_count_failed_jobs_prove_nothing() -> None:
    told = Told()
    told.samples = [ClusterSample(at_s=1.0, nodes={node: {"os_pid": 1.0} for node in NODES})]
    assert health.check(told.trial()).verdict is Verdict.INVALID


def test_another_process_is_another_life() -> None:
    looks = [sample(at_s, os_pid=pid) for at_s, pid in ((1.0, 7.0), (2.0, 7.0), (3.0, 8.0))]
    found = [(life.node, life.at_s[0], life.at_s[-1]) for life in samples_by_process(looks)]
    assert found[: len(NODES)] == [(node, 1.0, 2.0) for node in NODES]
    assert found[len(NODES) :] == [(node, 3.0, 3.0) for node in NODES]

"""Passing, failing and empty inputs for the experiments whose rules are simple limits."""

import pytest
from msgspec.structs import replace

from chaos.checkers.findings import JobCounts
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.commands import RedisCommand
from chaos.checkers.recordings.expiry import EARLY, LATE
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.rules import jobs
from chaos.experiments.catalogue import (
    expiry,
    linearizable,
    read_repair,
    removed_node,
    sick_node,
    small_disks,
    token_bucket,
)
from chaos.experiments.from_file import check_old_disk_refused
from chaos.report.sentences import describe_findings
from tests.unit.chaos.checkers.histories import INFO, NODES, OK, HistoryBuilder, fault, marks

PASS, FAIL, INVALID, SKIPPED = (
    LabVerdict.PASS,
    LabVerdict.FAIL,
    LabVerdict.INVALID,
    LabVerdict.SKIPPED,
)


def with_figures(figures):
    return HistoryBuilder(head={"figures": figures}).trial()


def with_reads(*, took_s=0.01, fails_until_s=0):
    """A trial in which n5 is down from 1 to 10 s, and the other nodes are read twice a second."""
    head = {"faults": (fault("kill", 1, 10, "n5"),), "marks": marks(settled=4)}
    history = HistoryBuilder(mode=SLOPPY, head={"name": token_bucket.KILLED, **head})
    for at_s in (n / 2 for n in range(20)):
        for node in NODES[:4]:
            outcome = INFO if at_s < fails_until_s else OK
            history.read(node=node, at=(at_s, at_s + took_s), outcome=outcome)
    return history.trial()


def verdicts(expectation, *trials):
    return [outcome.verdict for outcome in expectation(trials).rules]


@pytest.mark.violates("token_bucket.RUNNING_NODES_ARE_AVAILABLE")
@pytest.mark.violates("token_bucket.KEY_RECOVERS_AFTER_KILL")
def test_token_bucket_fails_after_a_long_outage():
    check = token_bucket.check_calls_answered
    assert verdicts(check, with_reads()) == [PASS, PASS]
    assert verdicts(check, with_reads(fails_until_s=3)) == [PASS, FAIL]
    assert verdicts(check, with_reads(fails_until_s=5)) == [FAIL, FAIL]


@pytest.mark.violates("sick_node.AVAILABLE_WITH_SLOW_NODE")
@pytest.mark.violates("sick_node.TAIL_LATENCY_IS_BOUNDED")
def test_sick_node_fails_if_requests_fail_or_are_slow():
    check, dead = sick_node.compare_with_dead_node, with_reads()
    assert verdicts(check, with_reads(), dead) == [PASS, PASS, SKIPPED, SKIPPED]  # no Redis
    assert verdicts(check, with_reads(), with_reads(fails_until_s=20))[:2] == [PASS, INVALID]
    assert verdicts(check, with_reads(fails_until_s=7), dead)[:2] == [FAIL, PASS]
    assert verdicts(check, with_reads(took_s=0.03), dead)[:2] == [PASS, FAIL]


@pytest.mark.violates("read_repair.READ_REPAIRS_ALL_REPLICAS")
def test_read_repair_fails_if_a_key_still_differs():
    for after, verdict in (
        ({read_repair.LEFT: 0}, PASS),
        ({read_repair.LEFT: 1}, FAIL),
        ({}, INVALID),
    ):
        trial = with_figures({read_repair.BEHIND: 5, **after})
        assert verdicts(read_repair.check_read_repair, trial) == [verdict]


@pytest.mark.violates("removed_node.NODE_STAYS_REMOVED")
def test_removed_node_fails_if_it_is_listed_or_its_removal_is_forgotten():
    for back, forgot, verdict in (0, 0, PASS), (1, 0, FAIL), (0, 1, FAIL):
        trial = with_figures({removed_node.BACK: back, removed_node.FORGOT: forgot})
        assert removed_node.check_stays_removed(trial).verdict is verdict
    assert removed_node.check_stays_removed(with_figures({})).verdict is INVALID


@pytest.mark.violates("small_disks.LARGE_WRITES_FIT")
@pytest.mark.violates("small_disks.DISK_SPACE_IS_RECLAIMED")
def test_small_disks_fail_if_space_is_not_reclaimed():
    for figures, expected in (
        ({small_disks.FITTED: 9, small_disks.RECOVERED_S: 5}, [PASS, PASS]),
        ({small_disks.FITTED: 9}, [PASS, FAIL]),
        ({small_disks.REFUSED: 1}, [FAIL]),
        ({small_disks.FAILED: small_disks.LARGE_KEYS}, [SKIPPED]),
    ):
        trial = with_figures({small_disks.REFUSED: 0, **figures})
        assert verdicts(small_disks.check_free_space, trial) == expected


@pytest.mark.violates("expiry.SKEWED_NODE_SERVED_READS")
def test_expiry_is_invalid_without_reads_on_both_sides_of_it():
    history = HistoryBuilder()
    for note, verdict in (EARLY, INVALID), (LATE, PASS):
        history.operations[-1] = replace(history.read(node=expiry.WRONG), note=note)
        assert verdicts(expiry.check_wrong_clock_was_read, history.trial()) == [verdict]


@pytest.mark.violates("linearizable.EVERY_COMMAND_TYPE_RAN")
@pytest.mark.violates("linearizable.MERGING_IS_NOT_LINEARIZABLE")
def test_linearizable_is_invalid_if_clients_only_read():
    history = HistoryBuilder(head={"faults": (fault("kill", 0, 10, "n5"),)})
    for mode in linearizable.LINEARIZABLE, linearizable.LOOSE:
        history.operations[-1] = replace(history.read(), mode=mode.name, note=RedisCommand.GET)
    assert verdicts(linearizable.compare_databases, history.trial()) == [INVALID, INVALID]


@pytest.mark.violates("jobs.JOBS_WERE_COUNTED")
def test_job_counts_are_invalid_unless_the_queue_was_drained():
    for is_drained, verdict in (True, PASS), (False, INVALID):
        counts = JobCounts(pushed=2, lost=1, run_twice=1, unknown_pops=0, is_drained=is_drained)
        assert jobs.check(with_figures({}), counts, is_promised=False).verdict is verdict


def test_old_disk_rule_is_skipped_if_no_peer_could_detect_the_disk():
    assert check_old_disk_refused(with_figures({})).verdict is SKIPPED


def test_sick_node_reports_neither_an_assumed_detection_nor_a_missing_latency():
    trials = with_reads(fails_until_s=20), with_reads()
    text = describe_findings(sick_node.compare_with_dead_node(trials))
    assert "Not known: p99, because" in text
    assert "detect" not in text


def test_read_repair_reports_no_count_that_it_lacks():
    found = read_repair.check_read_repair([with_figures({read_repair.BEHIND: 5})])
    assert describe_findings(found) == "The replicas were not compared after the reads."
    assert [figure.measured for figure in found.measurements] == [5, None]


def test_small_disks_report_the_writes_that_were_made():
    figures = {small_disks.REFUSED: 0, small_disks.ATTEMPTED: 560, small_disks.FITTED: 900}
    text = describe_findings(small_disks.check_free_space([with_figures(figures)]))
    assert "0 of 560 large writes" in text
    assert "With the small keys that followed, 900 keys were written" in text

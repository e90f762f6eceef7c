"""Which probe timings count as evidence against a node."""

import pytest

from dynamo.core.quorums.stragglers import (
    USUAL_WINDOW_S,
    ProbeLog,
    UsualRoundTrip,
    span_enough_machines,
)

DELAY_S = 0.1


def log_with(probed_s=0.05, witness_sent_s=0.1, witness_replied_s=0.101):
    """The node "slow" has not answered its probe, and "fast" has."""
    log = ProbeLog()
    log.record_probe("slow", probed_s)
    log.record_probe("fast", witness_sent_s)
    log.record_reply("fast", witness_replied_s)
    return log


@pytest.mark.parametrize(
    ("times_s", "now_s", "witnesses"),
    [
        pytest.param((0.05, 0.1, 0.101), 0.101, {"fast"}, id="prompt reply to a later probe"),
        pytest.param((0.0, 0.09, 0.091), 0.1, set(), id="before the hedge delay"),
        pytest.param((0.09, 0.1, 0.101), 0.101, set(), id="probed almost simultaneously"),
        pytest.param((0.05, 0.1, 0.16), 0.16, set(), id="witness is slow too"),
        pytest.param((0.05, 0.13, 0.19), 0.19, {"fast"}, id="slow witness with a longer lead"),
        pytest.param((0.05, 0.1, 0.101), 0.21, set(), id="outdated reply"),
    ],
)
def test_node_is_straggler_only_if_a_peer_recently_answered_a_much_later_probe(
    times_s, now_s, witnesses
):
    log = log_with(*times_s)
    assert log.witnesses_against(log.overdue["slow"].for_request(0.0), now_s, DELAY_S) == witnesses


def test_confirmed_straggler_is_compared_with_peer_until_that_peer_is_overdue():
    log = log_with()
    log.overdue["slow"].is_confirmed = True
    overdue = log.overdue["slow"].for_request(0.0)
    assert log.witnesses_against(overdue, 0.5, DELAY_S) == {"fast"}
    assert not log.witnesses_against(overdue, 1.2, DELAY_S)
    log.record_probe("fast", 0.5)
    assert log.witnesses_against(overdue, 0.55, DELAY_S) == {"fast"}
    assert not log.witnesses_against(overdue, 0.61, DELAY_S)


def test_excused_time_does_not_count_toward_straggler_delay():
    log = log_with()
    log.overdue["slow"].excuse_until(0.03)
    assert not log.witnesses_against(log.overdue["slow"].for_request(0.0), 0.101, DELAY_S)


def test_delay_of_old_request_is_measured_from_last_answered_probe():
    log = log_with()
    log.record_probe("fast", 0.2)
    assert log.overdue["fast"].for_request(0.0).since_s == 0.1


def test_failed_probe_keeps_a_node_overdue_until_it_is_forgotten():
    log = log_with()
    assert not log.may_probe("slow", 1.0)
    log.record_failure("slow", 2.0)
    assert log.may_probe("slow", 2.0)
    log.forget_failures(1.9)
    assert log.overdue["slow"].since_s == 0.05
    log.forget_failures(2.1)
    assert not log.overdue


def test_longer_round_trip_becomes_usual_only_after_a_whole_window():
    usual = UsualRoundTrip()
    assert usual.seconds == 0
    usual.record(0.001, 0)
    usual.record(0.4, USUAL_WINDOW_S)
    assert usual.seconds == 0.001
    usual.record(0.4, 2 * USUAL_WINDOW_S)
    assert usual.seconds == 0.4


def test_witnesses_on_one_machine_suffice_only_if_there_is_no_third_machine():
    machines = {"a1": "a", "a2": "a", "b1": "b"}
    assert span_enough_machines({"a1", "a2"}, 2, machines)
    assert not span_enough_machines({"a1", "a2"}, 2, machines | {"c1": "c"})
    assert span_enough_machines({"a1", "b1"}, 2, machines | {"c1": "c"})

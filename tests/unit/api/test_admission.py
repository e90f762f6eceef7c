"""Admission control, with the node simulated as a queue."""

from collections import deque
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.api.admission import BEAT_S, IN_FLIGHT_MIN, STOOD_STILL_S, AdmissionControl

STEP_S = 0.005
LATE_S = 0.03
"""How late an overloaded loop is."""


class Answered(NamedTuple):
    came_s: float
    waited_s: float


class Node:
    """Completes so many requests a second, in the order in which they came.

    Attributes:
        now_s: since it began.
        stalled_share: this share of the new requests waits for a silent peer.
        is_starved: others keep its machine busy, so its loop is late whatever it has to do.
    """

    def __init__(self, *, per_s, is_starved=False, at_once=1):
        self.admission = AdmissionControl(in_flight_max=4096, queue_s_max=0.5)
        self.now_s = 0.0
        self.is_starved = is_starved
        self.answered = []
        self.refused_s = []
        self.per_s = per_s
        self._at_once = at_once  # as one flush of the disk completes many writes
        self._queue = deque()
        self._stalled = []
        self.stalled_share = 0.0
        self._stalled_debt = 0.0
        self._owed = 0.0
        self._beaten_s = 0.0

    def come(self, count):
        for _ in range(count):
            if self.admission.is_at_adaptive_limit:
                self.refused_s.append(self.now_s)
            else:
                self.admission.count_started()
                self._stalled_debt += self.stalled_share
                if self._stalled_debt >= 1:
                    self._stalled_debt -= 1
                    self._stalled.append(self.now_s)
                else:
                    self._queue.append(self.now_s)

    def end_grace_period(self):
        self._queue += self._stalled
        self._stalled.clear()
        self.stalled_share = 0.0

    def run(self, for_s, per_s=0.0):
        """Let requests come at a steady rate."""
        due = 0.0
        until_s = self.now_s + for_s
        while self.now_s < until_s:
            due += per_s * STEP_S
            self.come(int(due))
            due -= int(due)
            self._work()
            self.now_s += STEP_S
            beat_s = BEAT_S + (LATE_S if self._queue or self.is_starved else 0.0)
            if self.now_s - self._beaten_s >= beat_s:
                self.admission.update_limit(self.now_s - self._beaten_s, len(self._stalled))
                self._beaten_s = self.now_s

    def _work(self):
        self._owed = self._owed + self.per_s * STEP_S if self._queue else 0.0
        if self._owed < self._at_once:
            return
        for _ in range(min(int(self._owed), len(self._queue))):
            came_s = self._queue.popleft()
            self.answered.append(Answered(came_s, self.now_s - came_s))
            self.admission.count_ended()
        self._owed %= 1


def longest_wait_s(answered, *, since_s=0.0):
    return max(waited_s for came_s, waited_s in answered if came_s >= since_s)


# -- a burst -------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_starved", [False, True])
@pytest.mark.parametrize("hour", ["first", "later"])
def test_burst_is_fully_admitted(is_starved, hour):
    node = Node(per_s=200, is_starved=is_starved)
    if hour == "later":
        node.run(60, per_s=1)  # who was asked little has shown little
    for _ in range(3):
        node.come(300)
        node.run(10)
    assert not node.refused_s
    assert longest_wait_s(node.answered) < 2


def test_gradual_burst_is_fully_admitted():
    node = Node(per_s=800, is_starved=True)
    node.run(10, per_s=1)
    node.run(0.5, per_s=2400)
    node.run(5)
    assert not node.refused_s


# -- a silent peer -------------------------------------------------------------------------------


@pytest.mark.parametrize("stalled_share", [0.3, 1.0])
@pytest.mark.parametrize("load", [0.4, 0.5, 0.6])
def test_requests_that_await_a_silent_peer_cause_no_rejections(load, stalled_share):
    node = Node(per_s=1000, is_starved=True)
    node.run(10, per_s=load * 1000)
    node.stalled_share = stalled_share
    node.run(1.3, per_s=load * 1000)
    node.end_grace_period()
    node.run(5, per_s=load * 1000)
    assert not node.refused_s


def test_overload_is_rejected_promptly_although_a_peer_is_silent():
    node = Node(per_s=1000)
    node.run(10, per_s=500)
    node.stalled_share = 0.3
    node.run(1, per_s=3000)
    assert node.refused_s
    node.end_grace_period()
    node.run(10, per_s=3000)
    assert longest_wait_s(node.answered, since_s=17) < 0.6


def test_stalled_requests_count_towards_the_fixed_limit():
    node = Node(per_s=1000, is_starved=True)
    node.stalled_share = 1.0
    node.run(3, per_s=3000)
    assert node.admission.in_flight == node.admission.in_flight_max


# -- too much ------------------------------------------------------------------------------------


@pytest.mark.parametrize("at_once", [1, 60])
@pytest.mark.parametrize("times", [1.3, 3])
def test_overloaded_node_keeps_throughput_and_bounds_latency(times, at_once):
    node = Node(per_s=1000, at_once=at_once)
    node.run(30, per_s=times * 1000)
    assert longest_wait_s(node.answered) < 2.5  # of those who came before it was clear
    assert longest_wait_s(node.answered, since_s=4) < 0.6
    assert len(node.answered) > 0.95 * 30 * 1000
    refused = [at_s for at_s in node.refused_s if at_s >= 4]
    assert len(refused) == pytest.approx((times - 1) * 26 * 1000, rel=0.1)


@pytest.mark.parametrize("times", [3, 10])
def test_overload_onset_does_not_build_long_queue(times):
    node = Node(per_s=1000)
    node.run(10, per_s=times * 1000)
    in_time = [one for one in node.answered if one.waited_s < 1]
    assert longest_wait_s(node.answered) < 1.6
    assert len(in_time) > 0.85 * len(node.answered)


def test_admission_limit_follows_node_capacity():
    node = Node(per_s=4000)
    node.run(20, per_s=8000)
    assert node.admission.limit == pytest.approx(2000, rel=0.05)
    node.per_s = 1000
    node.run(20, per_s=8000)
    assert node.admission.limit == pytest.approx(500, rel=0.05)


def test_limit_recovers_after_load_ends():
    node = Node(per_s=1000)
    node.run(10, per_s=3000)
    assert node.admission.limit < 1000
    node.run(1.5)
    assert node.admission.limit == 4096


def test_slow_node_keeps_minimum_limit():
    node = Node(per_s=20)
    node.run(20, per_s=100)
    assert node.admission.limit == IN_FLIGHT_MIN


# -- what is no queue ----------------------------------------------------------------------------


def test_slow_requests_do_not_lower_limit_if_event_loop_is_idle():
    # A replica has died: a thousand writes wait two seconds for it, and the node has time.
    admission = AdmissionControl(in_flight_max=4096, queue_s_max=0.5)
    for _ in range(1000):
        admission.count_started()
    for _ in range(100):
        admission.update_limit(BEAT_S)
    assert admission.limit == 4096


def test_process_pause_does_not_lower_limit():
    admission = AdmissionControl(in_flight_max=4096, queue_s_max=0.5)
    for _ in range(1000):
        admission.count_started()
    admission.update_limit(STOOD_STILL_S + 60)
    assert admission.limit == 4096


# -- bounds --------------------------------------------------------------------------------------


def test_limit_starts_at_maximum():
    admission = AdmissionControl(in_flight_max=1000, queue_s_max=0.5)
    for _ in range(1000):
        assert not admission.is_at_adaptive_limit
        admission.count_started()
    assert admission.is_at_adaptive_limit
    assert admission.is_at_fixed_limit


@given(st.lists(st.tuples(st.integers(0, 500), st.floats(0.001, 10)), max_size=60))
def test_limit_stays_within_bounds(beats):
    door = AdmissionControl(in_flight_max=700, queue_s_max=0.05)
    for done, elapsed_s in beats:
        for _ in range(done):
            door.count_started()
        for _ in range(done):
            door.count_ended()
        door.update_limit(elapsed_s)
        assert IN_FLIGHT_MIN <= door.limit <= 700
    assert door.in_flight == 0


def test_fixed_limit_may_be_below_adaptive_minimum():
    admission = AdmissionControl(in_flight_max=3, queue_s_max=0.5)
    for _ in range(3):
        admission.count_started()
    for _ in range(100):
        admission.update_limit(BEAT_S + LATE_S)
    assert admission.limit == 3

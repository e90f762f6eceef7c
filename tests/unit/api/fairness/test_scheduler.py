"""The rules by which a node is shared between workloads."""

import random
from functools import partial

import pytest

from dynamo.api.admission import BEAT_S, AdmissionControl
from dynamo.api.fairness.scheduler import SEAT_S, WORKLOADS_MAX, FairScheduler
from dynamo.api.fairness.workloads import (
    LARGE,
    OPERATOR,
    SMALL,
    WINDOW_MIN,
    RequestKind,
    describe_workload,
)

pytestmark = pytest.mark.core

APP = (SMALL, b"default", b"app", "")
JOB = (SMALL, b"default", b"job", "")
UPLOADS = (LARGE, b"default", b"job", "")
LAGGING_S = 0.03


class Node:
    """Drives a scheduler as the gate does."""

    def __init__(self, limit=4096, in_flight_max=4096, is_fair=True):
        self.admission = AdmissionControl(in_flight_max=in_flight_max, queue_s_max=0.35)
        self.admission.limit = limit
        self.scheduler = FairScheduler(self.admission, is_fair=is_fair)
        self.now_s = 0.0
        self.running = []
        self.waiting = []

    def send(self, name, seats=1, wait_s=30):
        """The request's ticket, or None if it is rejected."""
        if self.scheduler.must_reject(name):
            return None
        ticket = self.scheduler.admit(name, seats, is_write=True)
        if ticket.may_start:
            self.running.append(ticket)
        else:
            ticket.due_s = self.now_s + wait_s
            self.waiting.append(ticket)
            self.scheduler.enqueue(ticket, partial(self._start, ticket))
        return ticket

    def _start(self, ticket):
        self.waiting.remove(ticket)  # fails if it has started or was abandoned
        self.running.append(ticket)
        if ticket.due_s > self.now_s + BEAT_S:
            assert all(
                self.order[other] > self.order[ticket]
                for other in self.waiting
                if other.workload is ticket.workload
            )

    def finish(self, ticket):
        (self.running if ticket.may_start else self.waiting).remove(ticket)
        self.scheduler.finish(ticket)
        self._start_waiting()

    def beat(self, lag_s=LAGGING_S):
        self.now_s += BEAT_S + lag_s
        self.scheduler.on_beat(self.now_s, lag_s)
        self._start_waiting()
        for start in self.scheduler.take_due():
            start()

    def _start_waiting(self):
        self.order = {ticket: position for position, ticket in enumerate(self.waiting)}
        for start in self.scheduler.take_startable():
            start()

    def use_application(self, requests=20):
        for _ in range(requests):
            self.finish(self.send(APP))


@pytest.mark.parametrize("seed", range(16))
def test_random_loads_never_delay_or_reject_a_light_workload(seed):
    rng = random.Random(seed)
    node = Node(in_flight_max=300, limit=300)
    heavy = [(rng.choice([SMALL, LARGE]), b"t", b"%d" % n, "") for n in range(rng.randint(1, 5))]
    for _ in range(200):
        name = rng.choice(heavy)
        for _ in range(rng.choice([0, 3, 100])):
            seats = 1 if name[0] is SMALL else rng.randint(5, 700)
            node.send(name, seats, wait_s=rng.choice([0.2, 30]))
        admitted = node.running + node.waiting
        for ticket in rng.sample(admitted, min(len(admitted), rng.randrange(15))):
            node.finish(ticket)
        light = [node.send(APP) for _ in range(rng.randrange(4))]
        assert all(ticket is not None and ticket.may_start for ticket in light)
        for ticket in light:
            node.finish(ticket)
        if rng.random() < 0.4:
            node.admission.limit = rng.choice([64, 150, 300])
            node.beat(rng.choice([0, 0, 0.01, 0.3]))
        assert node.admission.in_flight == len(node.running) + len(node.waiting) <= 600
        assert all(ticket.due_s > node.now_s and ticket.workload.seats for ticket in node.waiting)
    for ticket in node.waiting + node.running:
        node.finish(ticket)
    workloads = list(node.scheduler.workloads.values())
    for _ in range(100):
        node.beat(0)
    assert not any(workload.seats or workload.in_flight for workload in workloads)
    assert not node.scheduler.workloads


def test_lone_workload_is_never_queued_and_gets_the_whole_limit():
    node = Node(limit=500)
    for _ in range(6):
        node.beat()
        for _ in range(100):
            node.send(UPLOADS, 100)
    assert (len(node.running), node.waiting) == (500, [])


def test_heavy_workload_keeps_to_its_window_beside_an_application():
    node = Node()
    node.use_application()
    for _ in range(200):
        node.send(JOB)
    node.beat()
    assert len(node.running) == 2 * WINDOW_MIN


def test_window_grows_while_the_event_loop_keeps_up():
    node = Node()
    node.use_application()
    for _ in range(200):
        node.send(JOB)
    for _ in range(3):
        node.beat(0)
    assert not node.waiting


def test_requests_that_wait_for_a_replica_lose_their_seats():
    node = Node()
    node.use_application()
    for _ in range(200):
        node.send(JOB)
    node.beat(SEAT_S)
    assert not node.waiting


def test_health_check_limits_an_application_for_only_two_beats():
    node = Node()
    node.use_application(requests=1)
    for _ in range(10):
        node.send(UPLOADS, 500)
    node.beat()
    assert len(node.waiting) == 9
    node.beat()
    assert not node.waiting


@pytest.mark.parametrize("concurrent_requests", [0, 5])
def test_large_write_keeps_its_seats_only_if_small_requests_ran_beside_it(concurrent_requests):
    node = Node()
    node.use_application()
    first = node.send(UPLOADS, 500)
    second = node.send(UPLOADS, 500)
    node.beat()
    node.use_application(concurrent_requests)
    node.finish(first)
    assert second.may_start == (concurrent_requests == 0)
    node.beat()
    node.beat()
    assert second.may_start


def test_overload_over_many_buckets_is_rejected_with_a_bounded_table():
    node = Node(limit=500)
    node.use_application()
    for number in range(10_000):
        node.send((SMALL, b"default", b"%d" % number, ""))
    assert 500 <= node.admission.in_flight <= 505
    assert len(node.scheduler.workloads) <= WORKLOADS_MAX + len(RequestKind)
    assert node.send(APP).may_start


def test_shares_never_add_up_to_more_than_twice_the_fixed_limit():
    node = Node(limit=100, in_flight_max=100)
    for number in range(50):
        while node.send((SMALL, b"default", b"%d" % number, "")):
            pass
    assert node.admission.in_flight == 200


@pytest.mark.parametrize("is_fair", [True, False])
def test_job_at_the_fixed_limit_blocks_others_only_without_fairness(is_fair):
    node = Node(limit=200, in_flight_max=200, is_fair=is_fair)
    node.use_application()
    while node.send(JOB):
        pass
    assert bool(node.waiting) == is_fair
    assert node.scheduler.must_reject(APP) != is_fair
    assert node.scheduler.must_reject((OPERATOR, b"", b"", "")) != is_fair


def test_description_escapes_and_shortens_names():
    text = describe_workload((SMALL, b"t\x1b", b"a\r\n\xff" * 1000, "ann\n"))
    assert text.isprintable()
    assert len(text) < 500

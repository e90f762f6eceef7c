"""Waiting requests keep their guarantees, and the checks detect missing safeguards."""

import pytest

from dynamo.api.fairness.scheduler import FairScheduler
from dynamo.http.server.connection import HttpConnection
from tests.planted.replacing import replaced
from tests.search import SEARCH
from tests.simulation.swarm.engine.plan import plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.neighbours.profile import ENDINGS, PROFILE, PROTOCOLS, Freeze, HeavyJob

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

USUAL = HeavyJob.using(protocols=PROTOCOLS, endings=ENDINGS, clients=20, in_flight_max=4096)


def plan_with(job, *faults, **attributes):
    workload = USUAL.using(jobs=(job,), has_lag=job != "large", **attributes)
    return plan_of(workload, *faults, nodes=3)


SMALL = plan_with("small")
LARGE = plan_with("large")
WAIT = "dynamo.api.fairness.waits.RequestWait"
SCHEDULER = "dynamo.api.fairness.scheduler.FairScheduler"

MISSING_SAFEGUARDS = {
    # name: (method, its constant result, plan, violated rule)
    "disconnect": (f"{WAIT}._total_wait_s", 0.0, LARGE, "abandoned write"),
    "memory wait": (f"{WAIT}.late_write_error", None, LARGE, "abandoned write"),
    "half-close": (
        f"{WAIT}._total_wait_s",
        1.0,
        plan_with("small", endings=("half-close",)),
        "half-close",
    ),
    "held keys": (
        f"{WAIT}.begin",
        None,
        plan_with("multi-key", endings=("close",)),
        "abandoned write",
    ),
    "freeze": (f"{WAIT}.late_write_error", None, plan_with("small", Freeze), "frozen node"),
    "deadline": (
        "dynamo.http.deadlines.WriteDeadline.check",
        None,
        plan_with("large", endings=("deadline",)),
        "deadline",
    ),
    "leases": ("dynamo.api.memory.gate.MemoryGate.release_kept", None, LARGE, "leaked memory"),
    "buffers": (
        "dynamo.api.memory.buffers.Reservation.release",
        None,
        plan_with("large", clients=1),
        "leaked memory",
    ),
    "shares": (
        f"{SCHEDULER}.must_reject",
        True,
        plan_with("small", protocols=("http",), in_flight_max=10),
        "rejected application",
    ),
}


def is_detected(plan, rule):
    results = (run_plan(seed, plan) for seed in range(5))
    return any(violation.rule == rule for result in results for violation in result.violations)


def test_invariants_hold_beside_a_heavy_job():
    result = run_plan(SEARCH.seed, PROFILE.draw(SEARCH.seed))
    assert not result.violations, str(result)


@pytest.mark.parametrize(
    ("plan", "events"),
    [
        (SMALL, {"delayed small", "job delete ok"}),
        (LARGE, {"delayed large", "waited for memory"}),
        (
            plan_with("multi-key", in_flight_max=20),
            {"delayed multi-key", "rejected multi-key"},
        ),
    ],
    ids=["small", "large", "multi-key"],
)
def test_job_is_delayed_or_rejected(plan, events):
    result = run_plan(1, plan)
    assert not result.violations, str(result)
    assert events <= set(+result.seen)


@pytest.mark.parametrize("name", MISSING_SAFEGUARDS)
def test_missing_safeguard_is_detected(monkeypatch, name):
    method, constant, plan, rule = MISSING_SAFEGUARDS[name]
    monkeypatch.setattr(method, lambda *_, **__: constant)
    if name == "disconnect":  # a second safeguard would stop the same writes
        for name in ("_probe_client", "_on_close_after_stall"):
            monkeypatch.setattr(HttpConnection, name, lambda _: None)
    assert is_detected(plan, rule)


def test_leaked_requests_are_detected(monkeypatch):
    def only_leave_queue(_scheduler, ticket):
        ticket.workload.waiting.pop(ticket, None)  # starting it would fail an assertion instead

    monkeypatch.setattr(FairScheduler, "finish", only_leave_queue)
    assert is_detected(LARGE, "leaked requests")


def test_leaked_seats_are_detected_although_they_expire():
    def keep_seats(finish):
        def wrong(scheduler, ticket):
            finish(scheduler, ticket)
            if ticket.seats == 1:
                scheduler.request_seats(ticket, force=True)

        return wrong

    with replaced(FairScheduler, "finish", keep_seats):
        assert is_detected(SMALL, "leaked seats")

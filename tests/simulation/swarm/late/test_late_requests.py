"""Late and resent requests keep their guarantees, and the checks detect missing safeguards."""

import pytest

from tests.search import SEARCH
from tests.simulation.swarm.engine.plan import plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.late.profile import OUTAGES, LateWrites

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

NOTHING = LateWrites.using(outages=(), coordinator_freezes_s=(), resent_writes=0, clock_skews_ms=())


def broken_rules(nodes=3, **attributes):
    return run_plan(1, plan_of(NOTHING.using(**attributes), nodes=nodes)).broken_rules


def test_late_and_resent_writes_do_not_destroy_newer_data():
    workload = NOTHING.using(outages=OUTAGES, outage_s=2.5, resent_writes=100)
    result = run_plan(SEARCH.seed, plan_of(workload, nodes=3))
    assert not result.violations, str(result)
    assert result.seen["tombstones_collected"]


@pytest.mark.parametrize(
    ("outage", "name", "value"),
    [
        ("client link", "dynamo.client.network.pool.LINGER_RESET", bytes(8)),
        ("freeze", "dynamo.api.freezes.FREEZE_S_MIN", 10.0),
    ],
    ids=["no reset", "no freeze guard"],
)
def test_abandoned_write_that_starts_is_detected(monkeypatch, outage, name, value):
    monkeypatch.setattr(name, value)
    assert broken_rules(outages=(outage,), outage_s=2.1) == {"abandoned write"}


def test_forwarded_write_that_is_applied_after_a_freeze_is_detected(monkeypatch):
    plan = {"nodes": 5, "coordinator_freezes_s": (2.9, 2.9)}
    assert not broken_rules(**plan)
    monkeypatch.setattr("dynamo.node.freezes.FreezeFence.record_freeze", lambda _: None)
    assert broken_rules(**plan) == {"frozen coordinator"}


def test_write_that_starts_after_its_deadline_is_detected(monkeypatch):
    monkeypatch.setattr("dynamo.http.deadlines.WriteDeadline.check", lambda _: None)
    assert broken_rules() == {"deadline"}


@pytest.mark.parametrize("skew_ms", [-3_600_000, 3_600_000])
def test_deadlines_work_for_a_client_with_a_wrong_clock(skew_ms):
    assert not broken_rules(clock_skews_ms=(skew_ms,) * 3)


def test_resending_without_idempotency_keys_is_detected():
    rules = broken_rules(resent_writes=100, sends_keys=False)
    assert rules >= {"definite response", "at most once", "own sibling", "discarded record"}

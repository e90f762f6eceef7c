"""Retried writes keep their guarantees during faults, and the checks detect naive resending."""

import pytest

from tests.search import SEARCH
from tests.simulation.swarm.retries.plans import RetriesPlan
from tests.simulation.swarm.retries.ports import MISHAPS
from tests.simulation.swarm.retries.trial import run_plan

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def test_retry_guarantees_hold_under_every_fault():
    result = run_plan(SEARCH.seed, RetriesPlan())
    assert not result.violations, str(result)
    assert all(result.seen[mishap] for mishap in MISHAPS)


def test_resending_without_idempotency_keys_is_detected():
    result = run_plan(1, RetriesPlan(faults=("kill", "freeze"), mishap_share=0.6, sends_keys=False))
    rules = {violation.rule for violation in result.violations}
    assert rules >= {"linearizable", "last attempt"}, str(result)

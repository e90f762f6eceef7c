"""Retried writes keep their guarantees during faults, and the checks detect naive resending."""

import pytest

from tests.search import SEARCH
from tests.simulation.swarm.engine.plan import Round, plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.parts.operations import ChangeWeights, Join
from tests.simulation.swarm.retries.ports import MISHAPS
from tests.simulation.swarm.retries.profile import FAULTS, RetriedWrites

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def test_retry_guarantees_hold_under_every_fault():
    moves = [Round(operations=(move,)) for move in (ChangeWeights, Join)]
    result = run_plan(SEARCH.seed, plan_of(RetriedWrites.using(mishap_share=0.4), *FAULTS, *moves))
    assert not result.violations, str(result)
    assert all(result.seen[mishap] for mishap in MISHAPS)


def test_resending_without_idempotency_keys_is_detected():
    naive = RetriedWrites.using(mishap_share=0.6, sends_keys=False)
    result = run_plan(1, plan_of(naive, *FAULTS[:2]))
    assert result.broken_rules >= {"linearizable", "last attempt"}, str(result)

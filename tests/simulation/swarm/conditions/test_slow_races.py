"""Late messages do not give conditional writes a second winner, and each takeover rule matters."""

import math
from unittest.mock import Mock

import pytest

from dynamo.errors import BallotTooLow
from dynamo.node.updates.rivals import RivalCoordinators
from dynamo.node.updates.takeover import TakeoverGuard
from tests.search import SEARCH
from tests.simulation.swarm.conditions.slow_races import NON_PRIMARY, Race, draw, run_plan

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

RACES_BY_RULE = {
    "large value": (
        Race(
            writers=((1, 0), (1, 0.05), (0, 0.2)),
            value_bytes=300_000,
            transfer_s=1.2,
            timeout_ms=300,
        ),
        (TakeoverGuard, "_carries_large_value", lambda *_: False),
    ),
    "still sending": (
        Race(writers=((1, 0), (1, 0.05)), value_bytes=100_000, transfer_s=1.3),
        (TakeoverGuard, "_since_heard_s", lambda *_: math.inf),
    ),
    "reconnection": (
        Race(writers=((1, 0), (1, 0.05), (0, 1.5)), value_bytes=300_000, transfer_s=3),
        ("dynamo.node.updates.takeover.RECONNECT_S_MAX", 0),
    ),
}
"""For each rule, a race that depends on it and the patch that removes it."""


def test_races_have_one_winner_with_limited_bandwidth_and_slow_non_primaries():
    result = run_plan(SEARCH.seed, draw(SEARCH.seed))
    assert not result.violations, str(result)


@pytest.mark.parametrize("rule", RACES_BY_RULE)
def test_race_has_two_winners_only_without_a_takeover_rule(monkeypatch, rule):
    race, patch = RACES_BY_RULE[rule]
    assert run_plan(1, [race]).seen["status 204"] == 1
    monkeypatch.setattr(*patch)
    assert [violation.rule for violation in run_plan(1, [race]).violations] == ["winners"]


@pytest.mark.parametrize(
    ("fault", "patch"),
    [
        ({}, (TakeoverGuard, "_find_witness", lambda *_: True)),
        (
            {"distant_nodes": (0, 1, 2), "lead_s": 2.0},
            ("dynamo.node.updates.takeover.USUAL_ROUND_TRIPS", 0),
        ),
    ],
    ids=["suddenly slow", "far from the primaries"],
)
def test_slow_node_does_not_take_over_when_the_timeout_is_short(monkeypatch, fault, patch):
    writers = tuple((NON_PRIMARY, 0.05 * number) for number in range(10))
    race = Race(writers=writers, latency_s=0.3, timeout_ms=450, **fault)
    claim = Mock(side_effect=BallotTooLow)
    monkeypatch.setattr(RivalCoordinators, "claim_during_read", claim)
    run_plan(1, [race])
    assert not claim.called
    monkeypatch.setattr(*patch)
    run_plan(1, [race])
    assert claim.called

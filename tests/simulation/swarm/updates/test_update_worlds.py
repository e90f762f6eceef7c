"""Updates lose nothing beside other writes and under faults, and planted bugs violate a rule."""

import pytest

from tests.planted import update_bugs as bugs
from tests.search import SEARCH
from tests.simulation.swarm.engine.plan import Round, plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.parts.operations import Upgrade
from tests.simulation.swarm.updates.faults import FAULTS
from tests.simulation.swarm.updates.profile import Updates
from tests.simulation.swarm.updates.users import CONSISTENT_MIXES, MIXES, SEQUENCES

pytestmark = pytest.mark.simulation

USUAL = Updates.using(mixes=MIXES, onset_share=0.3, skew_ms=0, collects_tombstones=False)
PLANS = {
    "partition": plan_of(
        USUAL.using(sequences=SEQUENCES, consistent_mixes=CONSISTENT_MIXES), FAULTS["split"]
    ),
    "upgrade": plan_of(
        USUAL.using(keys=30),
        FAULTS["latency"],
        Round((FAULTS["broken_link"],), (Upgrade,)),
        nodes=3,
    ),
}


def plan_for(fault, steps, nodes=3, keys=60):
    """A plan with one fault, and one mix or sequence for all keys."""
    kinds = {"mixes": (), "sequences": (steps,)} if "," in steps else {"mixes": (steps,)}
    return plan_of(USUAL.using(keys=keys, **kinds), FAULTS.get(fault, Round()), nodes=nodes)


DETECTIONS = {
    bugs.update_needs_no_majority: ("minority", 0, plan_for("split", "update", nodes=5, keys=12)),
    bugs.merging_update_needs_majority: (
        "unavailable",
        0,
        plan_for("split", "merging_update", nodes=5, keys=12),
    ),
    bugs.overwrite_spares_concurrent_update: (
        "sibling",
        0,
        plan_for("latency", "update put", keys=30),
    ),
    bugs.overwrite_has_no_deadline: ("lost", 1, plan_for("isolate_and_kill", "put, update")),
    bugs.cut_off_overwrite_is_not_marked: (
        "lost",
        0,
        plan_for("split", "put, update", nodes=5, keys=100),
    ),
    bugs.update_of_earlier_term_survives: (
        "sibling",
        1,
        plan_for("isolate", "update, update", keys=100),
    ),
    bugs.links_are_not_kept: ("attributes", 0, plan_for("none", "update", keys=4)),
    bugs.kept_expiry_moves: ("expiry", 0, plan_for("none", "update", keys=4)),
    bugs.touch_misses_concurrent_update: (
        "lost touch",
        0,
        plan_for("latency", "update touch", keys=150),
    ),
    bugs.kept_touch_misses_siblings: (
        "lost touch",
        0,
        plan_for("split", "merging_update merging_update touch", nodes=5),
    ),
    bugs.abandoned_overwrite_carries_on: ("lost", 0, plan_for("pause", "abandoned_put, put")),
}
"""For each bug, the rule that it violates, and a seed and plan that are known to detect it."""

SEEDS_MAX = 30
"""Any change to the nodes changes what happens in a seed, so a later one may detect the bug."""


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_updates_lose_nothing(name):
    result = run_plan(SEARCH.seed, PLANS[name])
    assert not result.violations, str(result)
    for step in ("update", "merging_update", "put", "delete", "touch"):
        assert result.seen[f"updates: {step} ok"]


@pytest.mark.slow
@pytest.mark.parametrize("bug", DETECTIONS, ids=lambda bug: bug.__name__)
def test_planted_bug_is_detected(bug):
    rule, first_seed, plan = DETECTIONS[bug]
    with bug():
        results = (run_plan(seed, plan) for seed in range(first_seed, first_seed + SEEDS_MAX))
        assert any(found.rule == rule for result in results for found in result.violations)

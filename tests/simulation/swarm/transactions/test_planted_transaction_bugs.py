"""The transaction swarm detects a planted bug in each rule of the protocol."""

from dataclasses import replace

import pytest

from tests.planted import transaction_bugs as bugs
from tests.simulation.swarm.transactions.plans import TransactionPlan
from tests.simulation.swarm.transactions.trial import run_plan

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

CALM = TransactionPlan(events=(None,), requests=40, mixes=("transfer",), pause_s=0.01, fickle=1.0)
POPS = replace(CALM, mixes=("multi",), collection_types=("set",))
LATE_COMMITS = replace(CALM, stalled=("commit",), pause_s=0.05, mixes=("transfer append get",))
LATE_LOCKS = replace(
    CALM, stalled=("lock",), pause_s=0.04, requests=80, mixes=("exchange set set",)
)
SKEW = replace(CALM, stalled=("lock",), mixes=("skew",), pause_s=0.02)
LATE_APPLIES = replace(LATE_COMMITS, stalled=("release",))
EXPIRY = replace(LATE_COMMITS, mixes=("multi set get",), ttls_ms=(100, 200))
ONE_DRIVER = replace(LATE_APPLIES, fickle=0.0, mixes=("transfer bystander get",))
ABANDONED = replace(CALM, events=("abandon",), requests=0)
CONSTANT_SETS = replace(CALM, mixes=("exchange" + " set" * 60,), requests=1000, pause_s=0.002)

DETECTIONS = [
    (bugs.lock_names_an_outdated_slot_version, LATE_COMMITS, "serializable", 1),
    (bugs.trial_run_does_not_fix_random_choices, POPS, "serializable", 0),
    (bugs.locked_keys_are_not_validated, LATE_LOCKS, "serializable", 0),
    (bugs.read_keys_are_not_validated, SKEW, "serializable", 0),
    (bugs.commit_is_unconditional, LATE_COMMITS, "serializable", 1),
    (bugs.apply_needs_no_lock, LATE_APPLIES, "serializable", 1),
    (bugs.apply_uses_the_current_time, EXPIRY, "serializable", 4),
    (bugs.slot_is_reused_before_its_record_is_applied, ONE_DRIVER, "serializable", 3),
    (bugs.waiter_unlocks_without_aborting, LATE_COMMITS, "serializable", 1),
    (bugs.sweeper_applies_nothing, ABANDONED, "swept", 5),
    (bugs.plain_set_does_not_wait, CONSTANT_SETS, "prompt", 0),
    (bugs.attempt_waits_for_locks_in_any_order, CALM, "prompt", 0),
]
"""A bug, a plan, the invariant that the bug violates, and a seed that shows it."""

NAMES = [bug.__name__ for bug, *_ in DETECTIONS]

SEEDS_MAX = 30
"""Any change to the nodes changes what happens in a seed, so later ones are tried too."""


@pytest.mark.parametrize(("bug", "plan", "rule", "known_seed"), DETECTIONS, ids=NAMES)
def test_planted_bug_is_detected(bug, plan, rule, known_seed):
    for seed in range(known_seed, known_seed + SEEDS_MAX):
        with bug():
            if any(found.rule == rule for found in run_plan(seed, plan).violations):
                return
    pytest.fail(f"none of {SEEDS_MAX} seeds violates the invariant {rule!r}")


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("plan", "known_seed"), [(plan, seed) for _, plan, _, seed in DETECTIONS], ids=NAMES
)
def test_same_world_has_no_violation_without_the_bug(plan, known_seed):
    result = run_plan(known_seed, plan)
    assert not result.violations, str(result)

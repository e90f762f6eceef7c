"""The swarm of transactions on objects detects a planted bug in each of their rules."""

from dataclasses import replace

import pytest

from tests.planted import object_transaction_bugs as bugs
from tests.simulation.swarm.object_transactions.plans import ObjectPlan
from tests.simulation.swarm.object_transactions.trial import run_plan
from tests.simulation.swarm.ordering.messages import MessageFaults

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

CALM = ObjectPlan(events=(None,), mixes=("swap stale get",), retried_share=0.0, fickle=1.0)
COPIES = replace(CALM, mixes=("create clear",), retried_share=1.0, mishap_share=0.6, pause_s=0.1)
COPIED_CHECKS = replace(COPIES, mixes=("skew",))
COPIED_STALE = replace(COPIES, mixes=("stale swap",))
FLUSHES = replace(COPIES, mixes=("create create flush",), events=("flush",))
SKEW = replace(CALM, stalled=("lock",), mixes=("skew",), pause_s=0.02)
LATE_COMMITS = replace(CALM, stalled=("commit",), mixes=("swap put get",), pause_s=0.05)
LATE_APPLIES = replace(CALM, stalled=("release",), mixes=("swap stale query",), pause_s=0.1)
SPLIT = replace(CALM, nodes=5, events=("split",), requests=0)
SPLIT_AMID_APPLIES = replace(SPLIT, stalled=("release",), mixes=("swap",), requests=12)
LISTINGS = replace(CALM, mixes=("swap_and_list",), pause_s=0.1, faults=MessageFaults(slow=0.2))

DETECTIONS = [
    (bugs.failed_transaction_writes_its_other_keys, CALM, "serializable", 0),
    (bugs.commit_is_not_recorded, COPIES, "serializable", 0),
    (bugs.failure_is_not_recorded, COPIES, "serializable", 1),
    (bugs.replay_reports_the_current_conditions, COPIED_CHECKS, "first result", 0),
    (bugs.stale_failure_is_not_recorded, COPIED_STALE, "first result", 1),
    (bugs.stale_check_ends_a_retry, COPIED_CHECKS, "known outcome", 0),
    (bugs.copy_is_accepted_after_a_flush, FLUSHES, "serializable", 0),
    (bugs.lock_erases_the_ledger, COPIES, "first result", 0),
    (bugs.lock_changes_the_version, CALM, "serializable", 0),
    (bugs.lock_stores_the_new_value, LATE_APPLIES, "uncommitted", 0),
    (bugs.single_requests_ignore_locks, LATE_COMMITS, "serializable", 1),
    (bugs.checks_are_not_validated, SKEW, "serializable", 0),
    (bugs.response_precedes_the_applies, LISTINGS, "listed", 0),
    (bugs.watches_are_not_told_of_transactions, CALM, "followed", 0),
    (bugs.no_failure_is_definite, SPLIT, "minority", 0),
    (bugs.every_failure_is_definite, SPLIT_AMID_APPLIES, "no trace", 3),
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

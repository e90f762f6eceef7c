"""The swarm finds each wrong rule for keeping transactions whole in a dump."""

import pytest

from dynamo.node.coverage import scans
from tests.planted import dump_bugs
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Round, plan_of
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.parts.faults import Blackout, RandomSlowLinks, SlowDisk
from tests.simulation.swarm.parts.operations import DumpAndRestore
from tests.simulation.swarm.workloads.batches import RedisBatches

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

SEEDS_MAX = 12

BUSY = RedisBatches.using(pause_s=0.2)
AFTER_A_WHILE = RedisBatches.using(clients=1, lead_s=1.5)
QUICK_DUMPS = DumpAndRestore.using(dump_count=8, pause_s=OneOf(0, 0.01))
SLOW_DUMPS = DumpAndRestore.using(dump_count=2, pause_s=0.1)
SLOW_LINKS = Round((RandomSlowLinks.using(duration_s=1.5),), (QUICK_DUMPS,))
SLOW_DISKS = Round(
    (SlowDisk.using(scopes=("two nodes",), delay_s=0.2, duration_s=4.0),), (SLOW_DUMPS,)
)
RESTARTS = Round((Blackout.using(duration_s=0, is_silent=False),), (SLOW_DUMPS,))


@pytest.mark.parametrize(
    ("bug", "workload", "only_round", "first_seed"),
    [
        (dump_bugs.pages_start_before_nodes_track, BUSY, SLOW_DISKS, 0),
        (dump_bugs.page_ignores_a_lock, BUSY, SLOW_DISKS, 1),
        (dump_bugs.reread_ignores_a_lock, BUSY, SLOW_LINKS, 1),
        (dump_bugs.hold_is_trusted, BUSY, SLOW_LINKS, 5),
        (dump_bugs.any_nodes_may_be_absent, AFTER_A_WHILE, RESTARTS, 1),
        (dump_bugs.keys_without_a_value_are_not_read, BUSY, SLOW_DISKS, 1),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_wrong_rule_splits_a_transaction(monkeypatch, bug, workload, only_round, first_seed):
    monkeypatch.setattr(scans, "PAGE_KEYS", 16)
    plan = plan_of(workload, only_round, nodes=3)
    for seed in range(first_seed, first_seed + SEEDS_MAX):
        with bug():
            broken_rules = run_plan(seed, plan).broken_rules
        if broken_rules:
            break
    assert broken_rules == {"whole batch"}
    assert not run_plan(seed, plan).violations

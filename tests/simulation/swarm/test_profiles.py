"""Seeds of each profile keep all invariants, and the mixed profile crosses every pair of parts."""

import sys
from zlib import crc32

import pytest

from tests.search import SEARCH
from tests.simulation.swarm.engine import coverage
from tests.simulation.swarm.open_bugs import OPEN_BUGS
from tests.simulation.swarm.profiles import MIXED, PARTS, PROFILES, WORKLOADS
from tests.simulation.swarm.runner import Campaign, run

pytestmark = pytest.mark.simulation

PLANS_MAX = 5000
FRESH_CPU_S = 300.0


@pytest.mark.slow
def test_every_pair_of_parts_meets_unless_a_conflict_is_declared():
    missing = coverage.possible_pairs(PARTS)
    for name in sorted(part.name for part in PARTS):
        # Two rare faults seldom meet by chance, so one of them is put into every plan.
        plans = map(MIXED.including([name]).draw, range(PLANS_MAX))
        while any(name in pair for pair in missing) and (plan := next(plans, None)):
            missing -= plan.pairs
    assert not missing


def test_names_are_unique_and_refer_to_parts():
    names = [part.name for part in PARTS]
    assert len(set(names)) == len(names)
    assert {name for part in PARTS for name in part.conflicts} <= set(names)
    assert {name for bug in OPEN_BUGS for name in bug.parts} <= set(names)


@pytest.mark.slow
@pytest.mark.parametrize("name", [part.name for part in WORKLOADS])
def test_workload_keeps_its_invariants_during_a_fault(name):
    result = run(SEARCH.seed + crc32(name.encode()) % 1000, only="brief", parts=(name,))
    assert not result.violations, str(result)


@pytest.mark.slow
@pytest.mark.parametrize("offset", [0, 1, 2])
def test_mixed_seed_keeps_all_invariants(offset):
    result = run(SEARCH.seed + offset, only="mixed")
    assert not result.violations, str(result)
    assert result.met


@pytest.mark.thorough
@pytest.mark.timeout(10 * FRESH_CPU_S)
@pytest.mark.parametrize("name", PROFILES)
def test_invariants_hold_for_fresh_seeds(capsys, name):
    campaign = Campaign(first_seed=SEARCH.seed, only=name)
    campaign.run(FRESH_CPU_S if name == "mixed" else FRESH_CPU_S / 10, trace=False)
    with capsys.disabled():
        sys.stdout.write(f"\n{campaign}\n")
    assert not campaign.failures, "\n\n".join(campaign.failures)

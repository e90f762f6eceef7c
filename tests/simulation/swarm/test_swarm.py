"""Swarm runs with fixed and fresh seeds, and the situations that they must cover."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.search import SEARCH
from tests.simulation.support.full_disks import FULL_IN_MOVE
from tests.simulation.support.reshaping import CHANGES, DEATHS, RESIZE
from tests.simulation.support.service import DEGRADED, HEALTHY
from tests.simulation.support.sickness import SICKNESS
from tests.simulation.swarm.cluster.nemesis import (
    DISKS,
    LINKS,
    LOSSES,
    MACHINES,
    RESTART,
    SHORT,
    TIME,
)
from tests.simulation.swarm.cluster.plans import draw
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.keys.plans import EVENTS
from tests.simulation.swarm.runner import (
    Campaign,
    kind_of,
    run,
)

pytestmark = pytest.mark.simulation

SOMETIMES = (
    *(f"trouble {kind}" for kind in LINKS + MACHINES + TIME + DISKS + LOSSES),
    f"trouble {FULL_IN_MOVE}",
    "writes ok",
    "writes fail",
    "writes info",
    "refused TooManySiblings",
    "deletes",
    "bulk keys",
    "siblings",
    "hints_stored",
    "hints_delivered",
    "hints_superseded",
    "hints_expired",
    "exchange_keys_pulled",
    "exchange_keys_pushed",
    "tombstones_collected",
    "expired_keys_collected",
    "visits touch",
    "updates info",
    "members removed",
    "claims won",
    "leases won",
    "commands info",
    "scripts ok",
    "pauses in commands",
    "sliding increments",
    "read_repairs",
    "stand_ins_asked",
    "coord_redirs",
    "updates_grouped",
    "updates_pipelined",
    "commits_failed",
    f"promised in {HEALTHY}",
    f"promised in {DEGRADED}",
)
"""What has to happen in each run of the swarm: one that never gets there proves nothing."""

FEW_SEEDS = (0, 1, pytest.param(2, marks=pytest.mark.slow))

FRESH_CPU_S = 300.0

SHORT_SEEDS = (1136, 1816, 2393, 2917, 3474, 1197, 4885, 4689, 3408, 3068, 1005, 5152, 13)
"""Quick ones that have come upon most of `SOMETIMES` together. Others follow if they miss any."""

FURTHER_SEEDS_MAX = 100
"""Troubles apart, the rarest of these happens in one seed of eight."""


def check_holds(seed: int) -> Result:
    result = run(seed)
    broken = [str(violation) for violation in result.violations]
    assert not broken, f"{result.trace}\n{result}"
    return result


def next_with_a_chance(after: int, wanted: set[str]) -> int:
    """The next seed that draws a wanted trouble or rare client. Some are in one seed of 20."""
    kinds = {name.removeprefix("trouble ") for name in wanted if name.startswith("trouble ")}
    kinds |= {"sliding"} if "sliding increments" in wanted else set()
    for seed in range(after + 1, after + 1000):
        if kind_of(seed):
            continue
        plan = draw(seed)
        if not kinds or kinds.intersection((*plan.troubles.kinds, *plan.commands.styles)):
            return seed
    pytest.fail(f"never drawn: {sorted(kinds)}")


def pytest_generate_tests(metafunc):
    if "swarm_seed" in metafunc.fixturenames:
        asked = metafunc.config.option.seed
        metafunc.parametrize("swarm_seed", FEW_SEEDS if asked is None else [asked])


def test_no_acknowledged_write_is_lost_or_deleted_value_resurrected(swarm_seed):
    check_holds(swarm_seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3, id="the last pop of a long pipeline"),
        pytest.param(42, id="a large key is written while it moves"),
        pytest.param(201, id="RENAME beside writes"),
        pytest.param(290, id="a restore meets another list"),
        pytest.param(194, id="a restore meets a key that was written after a flush"),
    ],
)
def test_invariants_hold_when_features_share_keys(seed):
    result = run(seed, only="keys")
    assert not result.violations, str(result)


@pytest.mark.slow
def test_cluster_stays_available_when_one_disk_hangs_on_reads():
    assert "its reads hang" in str(check_holds(61402).trace)


@pytest.mark.slow
def test_invariants_hold_under_every_fault_kind():
    never, last = set(SOMETIMES), 1005  # seeds below 1000 draw no Redis clients
    for seed in (*SHORT_SEEDS, *[None] * FURTHER_SEEDS_MAX):
        if seed is None:
            seed = last = next_with_a_chance(last, never)
        never -= {name for name, count in check_holds(seed).seen.items() if count}
        if not never:
            return
    pytest.fail(f"never happened: {sorted(never)}")


@pytest.mark.thorough
@pytest.mark.timeout(10 * FRESH_CPU_S)
def test_invariants_hold_for_fresh_seeds(capsys):
    campaign = Campaign(first_seed=SEARCH.seed)
    campaign.run(FRESH_CPU_S, trace=True)
    with capsys.disabled():
        sys.stdout.write(f"\n{campaign}\n")
    assert not campaign.failures, "\n\n".join(campaign.failures)


def digest_of(seed: int, *, hash_seed: int) -> str:
    return subprocess.run(
        [sys.executable, "-m", "tests.simulation.swarm", "--seed", str(seed)],
        cwd=Path(__file__).parents[3],
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed)},
        capture_output=True,
        text=True,
        check=True,
    ).stdout


@pytest.mark.slow
def test_trace_depends_on_seed_but_not_on_python_hash_seed():
    of_outages, of_troubles = ({digest_of(seed, hash_seed=n) for n in (1, 2)} for seed in (3, 0))
    assert len(of_outages) == len(of_troubles) == 1
    assert of_outages != of_troubles


def test_generated_plans_are_valid() -> None:
    for plan in map(draw, range(1000)):
        assert 3 <= plan.options.nodes <= 9
        assert plan.n <= plan.options.nodes
        assert all(1 <= quorum.w <= quorum.n == plan.n for quorum in plan.mix.write_quorums)
        assert all(1 <= quorum.r <= quorum.n == plan.n for quorum in plan.mix.read_quorums)


def test_plan_expects_data_loss_only_with_destructive_faults() -> None:
    for plan in map(draw, range(1000)):
        assert plan.has_losses == bool(
            {*LOSSES, *DEATHS} & {*plan.troubles.kinds, *plan.reshapes.kinds}
        )


def test_redis_clients_run_with_disk_loss_only_if_loss_is_detected() -> None:
    plans = [plan for plan in map(draw, range(1000, 1200)) if plan.has_losses]
    assert {plan.losses_are_noticed for plan in plans if plan.commands.styles} == {True}


def test_seeds_cover_every_degradation_and_key_event():
    plans = [plan for plan in map(draw, range(1000, 1300)) if plan.keys]
    assert {kind for plan in plans for kind in plan.troubles.kinds} >= {*SICKNESS, SHORT, RESTART}
    assert any(plan.keys.events == [*EVENTS] and plan.reshapes.kinds for plan in plans)
    assert any(plan.keys.evicts for plan in plans)
    assert any(plan.troubles.link_bytes_per_s for plan in plans)


def test_seeds_cover_every_membership_change() -> None:
    assert {kind for seed in range(100) for kind in draw(seed).reshapes.kinds} == {
        *CHANGES,
        *DEATHS,
        RESIZE,
    }

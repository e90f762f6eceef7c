"""At startup, stored hash trees match a full rebuild, and load without reading the index."""

import asyncio
import random
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.storage.engine import TREES_PREFIX
from dynamo.storage.records import prefix_range_end
from dynamo.storage.tables import Table
from tests.planted import tree_bugs
from tests.simulation.support.asking import put
from tests.simulation.support.copies import convergence_problems, wrong_trees
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.plan_overrides import with_quorums, with_troubles
from tests.simulation.swarm.cluster.plans import draw_steady
from tests.simulation.swarm.cluster.profile import run_plan
from tests.simulation.swarm.cluster.stored_trees import TreesJudge, small_journal

pytestmark = [pytest.mark.simulation]

KEYS = [Key(b"default", b"b", b"k%d" % number) for number in range(40)]


def judged(seed):
    plan = with_troubles(with_quorums(draw_steady(seed), 2, sloppy=True), "kill", "power")
    mix = replace(plan.mix, keys=[f"k{number}" for number in range(30)])
    with small_journal(2**10, 2), TreesJudge(random.Random(seed)).watching() as judge:
        return judge.add_to(run_plan(seed, replace(plan, mix=mix, trouble_s=8.0)))


@pytest.mark.slow
def test_stored_trees_match_rebuild_after_crashes_and_power_failures():
    result = judged(1)
    assert result.violations == []
    for seen in "restored", "judged after a crash", "judged amid a checkpoint":
        assert result.seen[f"trees {seen}"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug", [tree_bugs.replay_drops_the_first_row, tree_bugs.snapshots_leave_out_the_index]
)
def test_merkle_tree_invariant_detects_planted_bug(bug):
    with bug():
        assert "trees" in {violation.rule for violation in judged(1).violations}


def rows_of_trees(world):
    bounds = TREES_PREFIX, prefix_range_end(TREES_PREFIX)
    return [len(one.disk.scan(Table.META, *bounds, 10**6)) for one in world.machines.values()]


async def write_all(world, value):
    for key in KEYS:
        await put(world, "n1", key, value, WriteQuorum(n=3, w=3, sloppy=False))
    await until(
        lambda: not convergence_problems(world, KEYS) and not wrong_trees(world, KEYS), within_s=30
    )


def test_trees_are_stored_and_loaded_at_startup():
    async def scenario(world):
        await world.start_all()
        await write_all(world, "old")
        await write_all(world, "new")
        await asyncio.sleep(1)
        assert all(rows_of_trees(world))
        world.crash("n2", silent=True)
        await world.start("n2")
        assert world.node("n2").stores.trees.key_count() == len(KEYS)
        assert not wrong_trees(world, KEYS)

    with small_journal(2**13):
        in_world(1, WorldOptions(nodes=3), scenario)

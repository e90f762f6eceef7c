"""Neither stand-ins nor another key's context cause the loss of a value that a client never saw."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.features.redis.api.databases import DATABASES
from dynamo.settings.schema import ClusterConfig
from tests.planted import unseen_bugs
from tests.simulation.support.redis_clients import Error, send
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.swarm import runner
from tests.simulation.swarm.features.unseen import ANY_NODE, NAMES, TYPES, UnseenClients

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

FIVE = WorldOptions(nodes=5, cluster=ClusterConfig(partitions=16, bucket_types=TYPES))


async def in_a_split(world):
    """Run each step twice concurrently per key on both sides. Returns the violated invariants."""
    await world.start_all()
    await (clients := UnseenClients(world, None)).prepare()
    split(world, ["n1"], world.names[1:])
    for node in ("n1", "n2"):
        for step in clients.steps:
            await asyncio.gather(*(clients.take(step, node, name) for name in 2 * NAMES))
            await until(lambda: world.node("n1").view.reachable == {"n1"}, within_s=30)
    await world.heal_all()
    await until(lambda: not world.describe_unfinished_moves(), within_s=120, every_s=1)
    await clients.judge()
    assert clients.counts["keys missed by stand-ins"]
    assert clients.counts["foreign contexts sent"]
    return {one.rule for one in clients.violations}


def test_invariants_hold_during_partition():
    assert in_world(1, FIVE, in_a_split) == set()


@pytest.mark.parametrize(
    ("bug", "rules"),
    [
        (unseen_bugs.contexts_fit_any_key, {"foreign"}),
        (unseen_bugs.stand_ins_pass_for_primaries, {"absent", "hidden"}),
        (unseen_bugs.lists_look_complete, {"absent"}),
    ],
)
def test_planted_bug_violates_expected_invariants(bug, rules):
    with bug():
        assert in_world(1, FIVE, in_a_split) >= rules


@pytest.mark.parametrize("seed", range(4))
def test_invariants_hold_in_swarm(seed):
    result = runner.run(seed, only="unseen")
    assert not result.violations, f"{result.trace}\n{result}"
    assert result.seen["foreign contexts sent"]


@pytest.mark.parametrize("primaries", [0, 1])
def test_sloppy_redis_database_misses_keys_unless_it_requires_a_primary(primaries):
    async def story(world):
        await world.start_all()
        names = [name.decode() for name in NAMES]
        await send(world, "n1", *(f"SET {name} x" for name in names))
        loose = {**ANY_NODE, "sloppy_quorum": True, "pr": primaries, "pw": primaries}
        assert not await world.ask(
            "n1", lambda api: api.buckets.change_properties(DATABASES[0], loose)
        )
        await until(lambda: not world.describe_unfinished_moves(), within_s=30)
        split(world, ["n1"], world.names[1:])
        await until(lambda: world.node("n1").view.reachable == {"n1"}, within_s=30)
        for reply in await send(world, "n1", "DBSIZE", "KEYS *", "SCAN 0 COUNT 99"):
            assert isinstance(reply, Error)
        for line in ("EXISTS {}", "EXPIRE {} 99", "DEL {}"):
            replies = await send(world, "n1", *map(line.format, names))
            assert {isinstance(one, Error) for one in replies if one != 1} == {bool(primaries)}

    in_world(1, FIVE, story)

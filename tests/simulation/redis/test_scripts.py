"""Lua scripts that race with other writes, through the Redis front end."""

import asyncio

import pytest

from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import (
    cut_off,
    paused_in_its_read,
    run_command,
    story,
)
from tests.simulation.swarm.cluster.script_clients import COUNT, EXTEND, RELEASE, SWAP, evaluate

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


async def race(world, nodes, before, loser, *winners):
    """Let `loser` read, then the `winners` run at another node, then `loser` write."""
    first, second, _ = nodes
    for attempt in range(10):  # it depends on the heartbeats whether the loser stores
        await asyncio.sleep(1 + 0.08 * attempt)
        await redis(world, first, "DEL k", before)
        paused = await paused_in_its_read(world, first, loser)
        for winner in winners:
            assert await run_command(world, second, winner) in (1, "OK")
        world.resume(first)
        reply = await paused
        await world.wait_until_healthy()
        if reply != 0 and not str(reply).startswith("TRYAGAIN"):
            return reply
    pytest.fail("the paused script never wrote")


@pytest.mark.parametrize(
    "loser",
    [
        evaluate(SWAP, "k", "old", "lost", "PX", 900_000),
        evaluate(EXTEND, "k", "old", 900_000),
        evaluate(RELEASE, "k", "old"),
    ],
    ids=["swap", "extension", "release"],
)
@pytest.mark.parametrize("merges", [True, False], ids=["merged", "ordered"])
def test_losing_script_does_not_change_winning_value_or_expiry(loser, merges):
    @story(merges=merges)
    async def _(world, *nodes):
        winner = evaluate(SWAP, "k", "old", "won", "PX", 100_000)
        reply = await race(world, nodes, "SET k old PX 50000", loser, winner)
        assert str(reply).startswith("ERR outcome unknown")
        for node in nodes:
            shown, ttl_s = await redis(world, node, "GET k", "TTL k")
            assert (shown, 50 < ttl_s <= 100) == ("won", True)


def test_concurrent_increment_scripts_both_succeed_in_merging_mode():
    @story(merges=True)
    async def _(world, *nodes):
        count = evaluate(COUNT, "k", 1, 100_000)
        assert await race(world, nodes, "SET k 0", count, count) == 1
        assert await run_command(world, nodes[2], "GET k") == "2"


def test_script_requires_majority_in_sloppy_database():
    @story()
    async def _(world, first, *_):
        loose = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1}
        await world.call(first, lambda node: node.bucket_properties.change(DATABASES[0], loose))
        cut_off(world, [first])
        assert await run_command(world, first, "INCR k") == 1
        assert (await run_command(world, first, evaluate(SWAP, "k", 1, "x"))).startswith("TRYAGAIN")

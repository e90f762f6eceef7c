"""Transactions that share one key, such as a queue, are combined rather than run one by one."""

import asyncio
from random import Random

import pytest

from chaos.simulation.world import WorldOptions
from tests.simulation.support.redis_clients import RedisConnection, redis
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

CLIENTS = 8
COMMITS_PER_S_MIN = 100
MEASURED_S = 4.0
WARM_UP_S = 1.0
"""In this time, the nodes of a new cluster read their slots and notice the contention."""


def measure_commits_per_s(seed, nodes_used):
    """Each transaction stores a job under its own key, and pushes its name to the shared queue."""
    lengths = []

    async def enqueue_jobs(world, client, until_s):
        connection = RedisConnection(world, world.names[client % nodes_used])
        while world.loop.time() < until_s:
            job = f"job:{client}:{len(lengths)}"
            commands = "MULTI", f"SET {job} x", f"RPUSH queue {job}", "EXEC"
            *_, replies = await connection.ask(*commands)
            assert replies[0] == "OK", replies
            lengths.append(replies[1])

    async def scenario(world):
        await world.start_all()
        until_s = world.loop.time() + WARM_UP_S + MEASURED_S
        async with asyncio.TaskGroup() as group:
            for client in range(CLIENTS):
                group.create_task(enqueue_jobs(world, client, until_s))
            await asyncio.sleep(WARM_UP_S)
            before = len(lengths)
            await asyncio.sleep(MEASURED_S)
            commits = len(lengths) - before
        assert sorted(lengths) == list(range(1, len(lengths) + 1))
        assert await redis(world, "n1", "LLEN queue") == [len(lengths)]
        return commits / MEASURED_S

    return in_world(seed, WorldOptions(), scenario)


@pytest.mark.parametrize("nodes_used", [1, 3])
def test_eight_clients_that_share_a_key_commit_100_transactions_per_second(nodes_used):
    assert measure_commits_per_s(1, nodes_used) >= COMMITS_PER_S_MIN


def test_overlapping_msets_succeed_if_a_disk_flush_takes_100_ms():
    """These are the commands of `redis-benchmark -t mset -c 4 -r 100`."""

    async def set_keys(world, client):
        connection = RedisConnection(world, "n1")
        rng = Random(client)
        for _ in range(10):
            pairs = " ".join(f"k{rng.randrange(100)} x" for _ in range(10))
            assert await connection.ask(f"MSET {pairs}") == ["OK"]

    async def scenario(world):
        await world.start_all()
        await asyncio.gather(*(set_keys(world, client) for client in range(4)))

    in_world(1, WorldOptions(commit_s=(0.05, 0.15)), scenario)

"""Starting a cluster from per-node backups that were taken at different times."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import DynamoError
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import BUCKET, delete, get, key_of, put, seen_in
from tests.simulation.support.copies import holders
from tests.simulation.support.restoring import restore_backups, take_backups
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

WINDOW_S = 6
THREE = WorldOptions(nodes=3, partitions=16, cluster=ClusterConfig(stragglers_s_max=WINDOW_S / 3))
KEYS = [key_of(f"k{number}") for number in range(30)]


async def first_answer(world, key, quorum):
    while True:
        try:
            return seen_in(await get(world, "n1", key, quorum)).values
        except DynamoError:
            await asyncio.sleep(0.2)


@pytest.mark.slow
@pytest.mark.parametrize(("joiners", "n"), [(3, 3), (1, 1)])
def test_backups_taken_during_rebalance_restore_all_keys(joiners, n):
    async def scenario(world):
        await world.start_all()
        bucket = Bucket(DEFAULT_BUCKET_TYPE, BUCKET)
        await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": n}))
        await world.wait_until_healthy()
        for key in KEYS:
            await put(world, "n1", key, "v", WriteQuorum(n=n, w=n, sloppy=False))
        old, new = world.names, [world.add_machine() for _ in range(joiners)]
        await asyncio.gather(*map(world.start, new))
        await until(lambda: all(world.machines[name].is_serving for name in new), within_s=10)
        copies = take_backups(world, new)
        await asyncio.sleep(WINDOW_S - 0.1)
        assert not world.describe_disagreements(), "the move is over"
        restore_backups(world, copies | take_backups(world, old))
        await world.start_all()
        quorum = ReadQuorum(n=n, r=n // 2 + 1, sloppy=False)
        assert [await first_answer(world, key, quorum) for key in KEYS] == [{"v"}] * len(KEYS)

    in_world(1, THREE, scenario)


async def with_one_old_backup(world):
    """The backup of n3 has keys that were deleted and collected before those of the others."""
    await world.start_all()
    read, write = ReadQuorum(n=3, r=3), WriteQuorum(n=3, w=3)
    for key in KEYS:
        await put(world, "n1", key, "v", write)
    monday = take_backups(world, ["n3"])
    for key in KEYS:
        await delete(world, "n1", key, read, write)
    await until(lambda: not any(holders(world, key) for key in KEYS), within_s=120, every_s=1)
    restore_backups(world, monday | take_backups(world, ["n1", "n2"]))


@pytest.mark.slow
@pytest.mark.parametrize("first", [["n3"], ["n1", "n2"], []], ids=["old", "new", "together"])
def test_outdated_backup_stops_node_without_resurrecting_keys(first):
    async def scenario(world):
        await with_one_old_backup(world)
        await asyncio.gather(*map(world.start, first))
        await asyncio.sleep(4)
        await asyncio.gather(*(world.start(name) for name in world.names if name not in first))
        await asyncio.sleep(8)
        assert [name for name in world.names if world.machines[name].is_serving] == ["n1", "n2"]
        assert "backup.json" in world.machines["n3"].gave_up
        assert all(holders(world, key) == {"n3"} for key in KEYS)

    in_world(1, replace(THREE, seeds=3), scenario)

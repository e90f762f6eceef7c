"""Reading and removing need no free space, and a command that gets OOM has no effect."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions, until, with_slow_heartbeats
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.storage.free_space import FreeSpaceTracker
from tests.planted.replacing import replaced
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm import runner

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

KEY = Key(b"redis", b"0", b"k")


def story(steps):
    async def scenario(world):
        await world.start_all()
        await steps(world, primaries(world.node("n1"), KEY))

    options = with_slow_heartbeats(WorldOptions(partitions=8))
    in_world(1, options, scenario, excused=["failed to store a write"])


def jobs(start, stop, size=500):
    return [f"{number:0{size}}" for number in range(start, stop)]


async def say(world, *words, at="n1"):
    [reply] = await redis(world, at, words)
    return reply


async def fill(world, names, *, reserve_bytes=2**20):
    await asyncio.sleep(1)
    for name in names:
        disk = world.machines[name].disk
        disk.full, disk.reserve_bytes = True, reserve_bytes
    spaces = [world.node(name).stores.objects.space for name in names]
    await until(lambda: all(space.has_given_up_freeing for space in spaces), within_s=5)


@pytest.mark.parametrize("size", [1, 500])
@pytest.mark.parametrize("full", [(0, 1, 2), (1, 2), (0, 1)], ids=str)
def test_queue_can_be_drained_while_pushes_fail_with_oom(full, size):
    @story
    async def _(world, nodes):
        await say(world, "RPUSH", "k", *jobs(0, 20, size))
        await fill(world, [nodes[at] for at in full])
        first = await say(world, "RPUSH", "k", *["maybe" * size] * 5)
        for job in jobs(0, 20, size):
            assert await say(world, "LPOP", "k") == job
            assert (await say(world, "RPUSH", "k", *["never" * size] * 9)).startswith("OOM")
        assert await say(world, "LLEN", "k") == (0 if first.startswith("OOM") else 5)


def test_removal_does_not_share_the_refusal_of_a_commit_that_began_before_it_was_resent():
    @story
    async def _(world, nodes):
        first, second, full = nodes
        await say(world, "SADD", "k", *jobs(0, 10, 1))
        await fill(world, [full])
        assert await say(world, "SADD", "k", *jobs(10, 50, 1)) == 40
        world.crash(second)
        await until(lambda: second not in world.node(first).view.reachable, within_s=30)
        world.machines[full].stall_s = lambda: 0.05
        objects = world.node(full).stores.objects

        def repair_first(allow_reserve):
            def merge_and_allow(space, storage_key):
                if space is objects.space:
                    state = world.node(first).stores.objects.get(encode_key(KEY))
                    objects.merge(encode_key(KEY), state, lambda _error: None)
                allow_reserve(space, storage_key)

            return merge_and_allow

        with replaced(FreeSpaceTracker, "allow_reserve", repair_first):
            assert await say(world, "SREM", "k", "0", at=first) == 1


def test_pop_rejected_with_oom_does_not_remove_element():
    @story
    async def _(world, nodes):
        await say(world, "RPUSH", "k", *jobs(0, 20))
        await fill(world, nodes[2:], reserve_bytes=1000)
        assert await say(world, "RPUSH", "k", *jobs(20, 60)) == 60
        await until(lambda: world.sum_counters()["commits_failed"], within_s=5, every_s=0.5)
        world.crash(nodes[1])
        await until(lambda: nodes[1] not in world.node(nodes[0]).view.reachable, within_s=30)
        assert (await say(world, "LPOP", "k", at=nodes[0])).startswith("OOM")
        world.machines[nodes[2]].disk.full = False
        assert [await say(world, "LPOP", "k", at=nodes[0])] == jobs(0, 1)


@pytest.mark.parametrize(("reserve_bytes", "is_kept"), [(2**20, True), (5000, False)])
def test_removals_release_pinned_chunks_only_when_disk_reserve_is_exhausted(reserve_bytes, is_kept):
    @story
    async def _(world, nodes):
        await say(world, "SADD", "k", *jobs(0, 200))
        await fill(world, nodes, reserve_bytes=reserve_bytes)
        keys = [world.node(name).stores.objects.chunks.chunks_of(encode_key(KEY)) for name in nodes]
        pins = [chunks.pin(chunks.newest_roots(), 60, awaits_head=False) for chunks in keys]
        for member in jobs(0, 30):
            assert await say(world, "SREM", "k", member) == 1
        assert (pins[0] in keys[0].pins.values()) is is_kept


def test_deleting_missing_key_stores_tombstone_on_full_disks():
    @story
    async def _(world, nodes):
        await fill(world, nodes)
        assert await say(world, "DEL", "k") == 0
        assert sum(bool(world.node(n).stores.objects.get(encode_key(KEY))) for n in nodes) >= 2


def test_long_list_can_be_read_through_stale_node_with_full_disk():
    @story
    async def _(world, nodes):
        await say(world, "RPUSH", "k", *jobs(0, 900))
        await fill(world, nodes[:1])
        assert await say(world, "RPUSH", "k", *jobs(900, 1200)) == 1200
        assert await say(world, "LPOS", "k", *jobs(1199, 1200), at=nodes[0]) == 1199
        assert await say(world, "LREM", "k", "1", *jobs(1198, 1199)) == 1


def test_large_merged_set_can_be_read_and_shrunk_on_full_disks():
    @story
    async def _(world, nodes):
        merging = {"r": 1, "w": 1, "dw": 1}
        await world.call("n1", lambda it: it.bucket_properties.change(Bucket(*KEY[:2]), merging))
        await asyncio.sleep(3)
        sides = {"n1": jobs(0, 400, 20), "n2": jobs(400, 800, 20)}
        await asyncio.gather(*[say(world, "SADD", "k", *sides[at], at=at) for at in sides])
        await fill(world, nodes)
        assert await say(world, "SCARD", "k") == 800
        assert await say(world, "SREM", "k", *jobs(0, 1, 20)) == 1
        assert 799 in [await say(world, "SCARD", "k", at=at) for at in nodes]


def test_repeated_lpos_does_not_retain_deleted_list():
    @story
    async def _(world, _nodes):
        await say(world, "RPUSH", "k", *jobs(0, 900))
        assert await redis(world, "n1", "LPOS k absent", "DEL k") == [None, 1]
        await say(world, "RPUSH", "k", *jobs(0, 20))
        for _ in range(10):
            assert await say(world, "LPOS", "k", "absent") is None
            await asyncio.sleep(2)
        assert world.machines["n1"].disk.held_bytes < 100_000


def test_oom_error_suggests_different_eviction_policy():
    @story
    async def _(world, nodes):
        policy = {"eviction": "volatile-ttl"}
        await world.call("n1", lambda it: it.bucket_properties.change(Bucket(*KEY[:2]), policy))
        await fill(world, nodes)
        assert "allkeys-random" in await say(world, "SET", "k", "v")


def test_swarm_passes_with_removals_on_full_disks():
    result = runner.run(177, only="keys")
    assert not result.violations, str(result)

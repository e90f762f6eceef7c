"""A large collection accepts writes while it moves, however long the copy takes."""

import asyncio
import itertools

import pytest

from chaos.simulation.links import BandwidthLimit, Cut
from chaos.simulation.world import WorldOptions, until, with_slow_heartbeats
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.storage.tables import Table
from tests.simulation.support.chunks import lasting_wrong_chunks, small_chunks
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import Error, redis
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

KEY = Key(b"redis", b"0", b"jobs")
JOBS = [f"job {number}" for number in range(400)]


@pytest.fixture(autouse=True)
def few_members_are_many():
    with small_chunks(16, 4, 2**15):
        yield


def story(nodes):
    def run(steps):
        async def scenario(world):
            await world.start_all()
            await steps(world, *primaries(world.node("n1"), KEY))
            assert not await lasting_wrong_chunks(world)

        in_world(1, with_slow_heartbeats(WorldOptions(nodes=nodes, partitions=2)), scenario)

    return run


def slow_down(world, to):
    """Slow the links to these nodes, so that copying the queue takes several request timeouts."""
    for ends in itertools.product(world.names, to):
        world.network.link(*ends).base_s = 0.1


async def push(world, at, name="jobs"):
    assert await redis(world, at, ["RPUSH", name, *JOBS]) == [len(JOBS)]


async def pop_until_moved(world, at, name="jobs"):
    """Pop while partitions move, check that no job is lost, and return the error replies."""
    replies = []
    await until(lambda: world.node(at).ring.placement.targets, within_s=30)
    while world.node(at).ring.placement.targets:
        assert len(replies) < len(JOBS), "the move does not end"
        replies += await redis(world, at, f"LPOP {name}")
        await asyncio.sleep(0.5)
    errors = [one for one in replies if isinstance(one, Error)]
    [left] = await redis(world, at, f"LRANGE {name} 0 -1")
    assert [one for one in replies if not isinstance(one, Error)] + left == JOBS
    return errors


async def set_n_val(world, n_val):
    bucket = Bucket(b"redis", b"")
    await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": n_val}))


@pytest.mark.parametrize("link", [pytest.param("far", marks=pytest.mark.thorough), "thin"])
def test_queue_stays_available_while_two_replicas_leave(link):
    @story(nodes=5)
    async def _(world, first, *others):
        await push(world, first)
        new = {*world.names} - {first, *others}
        if link == "far":
            slow_down(world, new)
        for node in new if link == "thin" else ():
            world.network.link(first, node).bottleneck = BandwidthLimit(world.loop, 10_000)
        await change_membership(world, MembershipChanges(leave=others))
        assert not await pop_until_moved(world, first)


@pytest.mark.thorough
def test_queue_created_during_rebalance_stays_available():
    @story(nodes=5)
    async def _(world, first, *others):
        partition_of = world.node(first).ring.partition_of
        names = (f"late{number}" for number in itertools.count())
        late = next(
            name
            for name in names
            if partition_of(encode_key(KEY._replace(key=name.encode())))
            == partition_of(encode_key(KEY))
        )
        await push(world, first)
        slow_down(world, {*world.names} - {first, *others})
        await change_membership(world, MembershipChanges(leave=others))
        await asyncio.sleep(2)
        await push(world, first, late)
        assert not await pop_until_moved(world, first, late)


def test_queue_stays_available_while_n_val_rises_from_3_to_5():
    @story(nodes=5)
    async def _(world, *old):
        await push(world, old[0])
        slow_down(world, {*world.names} - {*old})
        await set_n_val(world, 5)
        assert not await pop_until_moved(world, old[0])


def test_pops_fail_without_effect_while_old_replicas_are_not_a_quorum():
    @story(nodes=3)
    async def _(world, first, *others):
        await set_n_val(world, 1)
        await asyncio.sleep(10)
        await push(world, first)
        slow_down(world, others)
        await set_n_val(world, 3)
        errors = await pop_until_moved(world, first)
        assert {error.split()[0] for error in errors} == {"TRYAGAIN"}


def test_rebuild_keeps_partly_copied_key_during_long_partition():
    @story(nodes=3)
    async def _(world, first, _, wiped):
        await push(world, first)
        world.crash(wiped)
        world.wipe(wiped)
        slow_down(world, [wiped])
        await world.start(wiped)
        whole, disk = world.machines[first].disk.count(Table.CHUNKS), world.machines[wiped].disk
        await until(lambda: disk.count(Table.CHUNKS) > whole / 2, within_s=60, every_s=0.05)
        for other in {*world.names} - {wiped}:
            world.network.cut(wiped, other, Cut.DROP)
            world.network.cut(other, wiped, Cut.DROP)
        await asyncio.sleep(70)
        assert whole / 2 < disk.count(Table.CHUNKS) < whole
        world.network.heal_all()
        await until(lambda: disk.count(Table.CHUNKS) == whole, within_s=60, every_s=0.5)


def test_members_larger_than_cache_are_readable_through_non_replica():
    @story(nodes=4)
    async def _(world, *replicas):
        [other] = {*world.names} - {*replicas}
        for name in "ab":
            await redis(world, replicas[0], ["HSET", "jobs", name, name * 2_000_000])
        slow_down(world, [other])
        for command in ("HSTRLEN jobs a", "HSCAN jobs 0"):
            assert await redis(world, other, command) == await redis(world, replicas[0], command)

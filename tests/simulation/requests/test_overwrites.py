"""The read that precedes a write without a context, in a bucket with the default policy."""

import asyncio
import random

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.values import Conflicts
from tests.simulation.support import lasting_faults
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import bodies, read, remove, split, write
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = Key(b"default", b"b", b"k")
ONES = {"w": 1, "dw": 1}


def story(nodes):
    """Runs a story in a started world. It gets the primaries of the key, then the other nodes."""

    def run(steps):
        async def scenario(world):
            await world.start_all()
            first = primaries(world.node("n1"), KEY)
            await steps(world, *first, *sorted({*world.names} - {*first}))

        options = WorldOptions(nodes=nodes, partitions=8, weather=LatencyProfile(spike_share=0))
        in_world(1, options, scenario)

    return run


def test_overwrite_does_not_transfer_the_old_value():
    @story(nodes=5)
    async def _(world, *nodes):
        for node in (nodes[0], nodes[-1]):
            await write(world, nodes[1], KEY, random.Random(0).randbytes(2_000_000), w=3)
            world.network.limit_bandwidth(100_000)
            began_s = world.loop.time()
            await write(world, node, KEY, b"small", w=3)
            assert world.loop.time() - began_s < 0.2
            [(_, value)] = (await read(world, node, KEY)).values
            assert (value.body, value.policy) == (b"small", Conflicts.LATEST)
            world.network.limit_bandwidth(10**9)


@pytest.mark.parametrize("cut", list(Cut))
def test_isolated_node_stays_writable_and_replaces_its_own_overwrites(cut):
    @story(nodes=3)
    async def _(world, alone, other, _third):
        await write(world, other, KEY, b"before", w=3)
        split(world, [alone], cut)
        began_s = world.loop.time()
        await write(world, alone, KEY, b"first", timeout_s=10, **ONES)
        assert world.loop.time() - began_s < 1.5
        await write(world, alone, KEY, b"minority", **ONES)
        await write(world, other, KEY, b"majority")
        await world.heal_all()
        await asyncio.sleep(10)
        assert bodies(await read(world, other, KEY, r=3)) == [b"majority", b"minority"]


async def set_n_val(world, node, n_val):
    bucket = Bucket(*KEY[:2])
    await world.call(node, lambda at: at.bucket_properties.change(bucket, {"n_val": n_val}))


def test_lowering_n_val_in_a_partition_gives_the_minority_no_majority():
    @story(nodes=5)
    async def _(world, first, second, other, *_):
        await set_n_val(world, first, 5)
        await world.wait_until_healthy()
        split(world, [first, second], Cut.REFUSE)
        await asyncio.sleep(10)
        await set_n_val(world, first, 3)
        await write(world, first, KEY, b"minority", **ONES)
        await write(world, other, KEY, b"majority")
        await world.heal_all()
        await asyncio.sleep(10)
        assert bodies(await read(world, other, KEY, r=3)) == [b"majority", b"minority"]


def test_overwrites_compete_while_n_val_is_lowered():
    @story(nodes=5)
    async def _(world, first, second, *_):
        await set_n_val(world, first, 5)
        await world.wait_until_healthy()
        await set_n_val(world, first, 3)
        assert world.node(first).view.replica_count_overrides.is_changing
        await asyncio.gather(*(write(world, node, KEY, b"v") for node in (first, second)))
        assert bodies(await read(world, first, KEY, r=3)) == [b"v"]


async def race_overwrites(world, nodes):
    """Race two overwrites on each of many keys while the cluster changes. Returns the conflicts."""
    keys = [Key(b"default", b"b", b"%d" % number) for number in range(40)]
    moving_count = 0
    for key in keys:
        view = world.node(nodes[0]).view
        moving_count += bool(view.preference_list(encode_key(key), 3).joint_sets)
        await asyncio.gather(*(write(world, node, key, b"v") for node in nodes))
    assert moving_count
    await world.wait_until_healthy()
    return [key for key in keys if len((await read(world, nodes[0], key)).values) > 1]


@pytest.mark.parametrize(("before", "after"), [(3, 5), (1, 5), (2, 3), (5, 1)])
def test_overwrites_compete_while_n_val_changes(before, after):
    @story(nodes=5)
    async def _(world, first, second, *_):
        await set_n_val(world, first, before)
        await asyncio.sleep(10)
        await world.wait_until_healthy()
        await set_n_val(world, first, after)
        assert not await race_overwrites(world, [first, second])


@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_overwrites_compete_while_a_node_joins(nodes):
    @story(nodes=nodes)
    async def _(world, first, *_):
        await world.start(new := world.add_machine(join="auto"))
        await until(lambda: world.node(first).view.placement.joint_replicas, within_s=60)
        assert not await race_overwrites(world, [first, new])


def test_delete_with_a_low_r_reads_most_primaries():
    @story(nodes=3)
    async def _(world, behind, other, _third):
        await world.stop(behind)
        await write(world, other, KEY, b"v")
        await world.start_all()
        await remove(world, behind, KEY, r=1)
        [(_, tombstone)] = (await read(world, other, KEY, r=3)).values
        assert (tombstone.deleted, tombstone.policy) == (True, Conflicts.LATEST)


def test_read_of_an_overwrite_is_not_counted_as_a_get():
    @story(nodes=3)
    async def _(world, node, *_):
        await write(world, node, KEY, b"v")
        counters = world.node(node).stats.counters
        assert (counters.node_gets, counters.node_puts) == (0, 1)


@pytest.mark.parametrize("deletes", [False, True])
def test_overwrite_that_misses_most_new_replicas_of_a_move_is_a_sibling(deletes):
    async def scenario(world):
        await world.start_all()
        await lasting_faults.moving(world)
        view = world.node("n1").view
        keys = (Key(b"default", b"b", b"%d" % number) for number in range(1000))
        key, (old, new) = next(
            (key, sets)
            for key in keys
            if (sets := view.preference_list(encode_key(key), 3).joint_sets)
        )
        [leaving] = old - new
        side = [leaving, min(old & new)]
        await write(world, leaving, key, b"before")
        split(world, side, Cut.REFUSE)
        await asyncio.sleep(5)
        await (remove(world, leaving, key) if deletes else write(world, leaving, key, b"after"))
        [(_, value)] = (await read(world, leaving, key)).values
        assert (value.deleted, value.policy) == (deletes, Conflicts.SIBLINGS)

    in_world(1, WorldOptions(nodes=4, weather=LatencyProfile(spike_share=0)), scenario)

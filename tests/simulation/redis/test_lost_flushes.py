"""A node that has lost its disk counts for no request that could miss an earlier flush."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest

from chaos.simulation.world import until
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Value
from dynamo.errors import NotReady, QuorumError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import THREE, cut_off, story

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

FRUIT = Bucket(b"default", b"fruit")
FIVE = replace(THREE, nodes=5)
WITHOUT_REBUILDS = replace(THREE, settings=replace(THREE.settings, anti_entropy=False))


async def write(world, at, key):
    scope = RequestScope(5)
    await world.ask(at, lambda api: api.objects.put(key, Value(body=b"v"), None, NO_OPTIONS, scope))


async def read(world, at, key):
    def get(api):
        return api.objects.read(key, NO_OPTIONS, RequestScope(5), lambda found: len(found.state))

    return await world.ask(at, get)


def key_on(world, *, primary, stand_in):
    for number in count():
        key = Key(*FRUIT, b"%d" % number)
        nodes = primaries(world.node("n1"), key)
        if primary in nodes and stand_in not in nodes:
            return key


async def start_wiped(world, *names):
    for name in names:
        world.wipe(name)
        await world.start(name)
    await until(lambda: all(world.machines[name].is_serving for name in names), within_s=15)
    await asyncio.sleep(3)


async def forget_flush(world, wiped):
    """n1 misses a flush, and then reaches only nodes that have lost their record of it."""
    cut_off(world, ["n1"])
    await asyncio.sleep(3)
    await world.ask("n2", lambda api: api.buckets.flush(FRUIT))
    for name in wiped:
        world.crash(name)
    world.network.heal_all()
    cut_off(world, ["n1", *wiped])
    await start_wiped(world, *wiped)


@pytest.mark.parametrize("at", ["n1", "n2"])
def test_read_with_wiped_stand_in_returns_no_flushed_key(at):
    @story(FIVE)
    async def _(world, *_primaries):
        key = key_on(world, primary="n1", stand_in="n2")
        await write(world, "n1", key)
        await forget_flush(world, ["n2"])
        with pytest.raises(QuorumError):
            await read(world, at, key)


@pytest.mark.parametrize(
    ("options", "wiped"), [(FIVE, ["n2", "n3"]), (WITHOUT_REBUILDS, ["n2"])], ids=["two", "setting"]
)
def test_wiped_nodes_acknowledge_no_write_that_an_earlier_flush_removes(options, wiped):
    @story(options)
    async def _(world, *_primaries):
        await forget_flush(world, wiped)
        acknowledged = []
        for at in ("n1", *wiped):
            with suppress(QuorumError, NotReady):
                await write(world, at, key := Key(*FRUIT, at.encode()))
                acknowledged.append(key)
        world.network.heal_all()
        await asyncio.sleep(10)
        for key in acknowledged:
            assert await read(world, "n1", key), f"{key} was lost"
        for at in wiped:
            await write(world, at, Key(*FRUIT, b"late"))


def test_two_wiped_nodes_accept_writes_once_a_second_intact_node_returns():
    @story(FIVE)
    async def _(world, *_primaries):
        key = key_on(world, primary="n2", stand_in="n1")
        for name in ("n2", "n3", "n4", "n5"):
            world.crash(name)
        await start_wiped(world, "n2", "n3")
        await world.start("n4")
        await asyncio.sleep(5)
        world.crash("n1")
        world.crash("n4")
        await asyncio.sleep(5)
        await write(world, "n2", key)


@pytest.mark.parametrize("options", [THREE, WITHOUT_REBUILDS], ids=["default", "setting"])
def test_restarted_node_that_has_its_disk_accepts_writes_with_one_peer(options):
    @story(options)
    async def _(world, *_primaries):
        world.crash("n2")
        world.crash("n3")
        await world.start("n2")
        await asyncio.sleep(5)
        await write(world, "n2", Key(*FRUIT, b"k"))


@pytest.mark.parametrize("at", ["n1", "n2"])
@pytest.mark.parametrize("command", ["INCR {}", "SET {} 1", "GET {}"])
def test_redis_error_names_the_wiped_node_and_the_remedy(at, command):
    @story()
    async def _(world, *_primaries):
        world.crash("n2")
        world.crash("n3")
        await start_wiped(world, "n2")
        for key in "abcdef":
            [reply] = await redis(world, at, command.format(key))
            assert "n2 lost its disk" in str(reply)
            assert "`dynamo remove`" in str(reply)

"""An out-of-space error is definite if and only if the write was not stored anywhere."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions, until, with_slow_heartbeats
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Value
from dynamo.errors import OutOfSpace
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.memory_engine import CommitFault
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

BUCKET = Bucket(b"default", b"b")
KEY = Key(*BUCKET, b"k")


def story(nodes):
    def run(steps):
        async def scenario(world):
            await world.start_all()
            await asyncio.sleep(1)
            await steps(world)

        options = with_slow_heartbeats(WorldOptions(nodes=nodes, partitions=8))
        in_world(1, options, scenario, excused=["failed to store a write"])

    return run


def surprise(world, names, commits=20):
    """The next commits do not fit, although the nodes measure free space."""
    for name in names:
        for _ in range(commits):
            world.node(name).stores.engine.fail_next_commit(CommitFault.FULL)


async def refusal_of_put(world, node):
    with pytest.raises(OutOfSpace) as raised:
        await world.ask(
            node,
            lambda api: api.objects.put(KEY, Value(body=b"v"), None, NO_OPTIONS, RequestScope(9)),
        )
    return raised.value


@pytest.mark.parametrize(("nodes", "down"), [(1, 0), (3, 0), (3, 1), (5, 0)])
def test_put_rejected_by_all_disks_is_definite_failure(nodes, down):
    @story(nodes)
    async def _(world):
        await world.call("n1", lambda n: n.bucket_properties.change(BUCKET, {"w": 1, "dw": 1}))
        await asyncio.sleep(2)
        running = world.names[: nodes - down]
        for name in world.names[nodes - down :]:
            world.crash(name)
            await until(lambda name=name: name not in world.node("n1").view.reachable, within_s=30)
        for name in running:
            world.machines[name].disk.full = True
        for name in running * 2:
            assert (await refusal_of_put(world, name)).definite
        assert not holders(world, KEY)


@pytest.mark.parametrize("command", ["SET k v", "INCR k", "HSET k f v", "RPUSH k v", "DEL k"])
def test_command_rejected_by_all_disks_returns_oom(command):
    @story(3)
    async def _(world):
        await redis(world, "n1", "INCR k" if command == "DEL k" else "DEL k")
        before = await redis(world, "n1", "EXISTS k")
        await asyncio.sleep(1)
        surprise(world, world.names)
        [reply] = await redis(world, "n1", command)
        assert reply.startswith("OOM")
        await asyncio.sleep(20)
        assert await redis(world, "n2", "EXISTS k") == before


@pytest.mark.parametrize("rank", [0, 1, 2])
def test_put_stored_on_one_disk_has_unknown_outcome(rank):
    @story(3)
    async def _(world):
        nodes = primaries(world.node("n1"), KEY)
        surprise(world, {*nodes} - {nodes[rank]})
        assert not (await refusal_of_put(world, nodes[0])).definite


def test_put_stored_only_as_hint_has_unknown_outcome():
    @story(3)
    async def _(world):
        first, *others = primaries(world.node("n1"), KEY)
        surprise(world, [first], commits=1)
        surprise(world, others)
        assert not (await refusal_of_put(world, first)).definite
        assert holders(world, KEY) == {first}

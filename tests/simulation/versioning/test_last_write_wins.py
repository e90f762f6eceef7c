"""Under last-write-wins, timestamps decide only between concurrent writes."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import get, key_of
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
STRICT = WriteQuorum(n=3, w=2, sloppy=False)
R2 = ReadQuorum(n=3, r=2, sloppy=False)
POLICY = Conflicts.LAST_WRITE_WINS


async def put(world, at, name, context=None):
    await world.call(
        at,
        lambda node: node.coordinator.put(
            KEY,
            Value(body=name.encode(), modified_at_ms=node.wall_ms()),
            context,
            STRICT,
            POLICY,
            RequestScope(10.0),
        ),
    )


async def delete(world, at, context=None):
    done = await world.call(
        at,
        lambda node: node.coordinator.delete(KEY, context, R2, STRICT, POLICY, RequestScope(10.0)),
    )
    return done.was_there


def names(state):
    return [value.body.decode() for _, value in visible_values(state, POLICY) if not value.deleted]


@pytest.mark.slow
@pytest.mark.parametrize("ends", ["put with context", "delete with context", "delete"])
def test_causally_later_write_wins_despite_clock_skew(ends):
    async def scenario(world):
        await world.start_all()
        fast, other, behind = primaries(world.node("n1"), KEY)
        world.set_clock(fast, 50)
        world.network.cut(fast, behind, Cut.DROP)
        await put(world, fast, "old")
        state = await get(world, other, KEY, R2)
        assert names(state) == ["old"]
        assert copies_by_node(world, KEY)[behind][0] is None, "it coordinates what it has not seen"
        if ends == "put with context":
            await put(world, behind, "new", state.context())
        else:
            assert await delete(world, behind, state.context() if "context" in ends else None)
        world.network.heal_all()
        await asyncio.sleep(30)
        wanted = ["new"] if ends == "put with context" else []
        for name in world.names:
            assert names(await get(world, name, KEY, R2)) == wanted

    in_world(
        1, WorldOptions(settings=replace(WorldOptions().settings, read_repair=False)), scenario
    )


def test_concurrent_write_with_later_timestamp_wins():
    async def scenario(world):
        await world.start_all()
        fast, slow, _ = primaries(world.node("n1"), KEY)
        world.set_clock(fast, 60_000)
        world.network.cut(fast, slow, Cut.STALL)
        world.network.cut(slow, fast, Cut.STALL)
        await put(world, fast, "fast")
        await put(world, slow, "slow")
        world.network.heal_all()
        await asyncio.sleep(10)
        for name in world.names:
            assert names(await get(world, name, KEY, R2)) == ["fast"]

    in_world(1, WorldOptions(nodes=3), scenario)

"""Acknowledged writes can be replicated even if their siblings together exceed a message."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.errors import BadRequest
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import get, key_of
from tests.simulation.support.copies import copies_by_node, hints, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

FRAME_BYTES_MAX = 120_000
"""A frame reserves 64 KiB for everything other than the state."""

OPTIONS = WorldOptions(
    nodes=5,
    frame_bytes_max=FRAME_BYTES_MAX,
    settings=replace(WorldOptions().settings, siblings_bytes_max=50_000, read_repair=False),
)
W2 = WriteQuorum(n=3, w=2)
R3 = ReadQuorum(n=3, r=3)
KEY = key_of("k")


async def put(
    world, at, name, size, *, policy=Conflicts.SIBLINGS, context=None, return_state=False
):
    return await world.call(
        at,
        lambda node: node.coordinator.put(
            KEY,
            Value(body=name.encode() + bytes(size), modified_at_ms=node.wall_ms()),
            context,
            W2,
            policy,
            RequestScope(10.0),
            return_state=return_state,
        ),
    )


def names(state):
    return sorted(
        value.body.rstrip(b"\0").decode() for _, value in visible_values(state, Conflicts.SIBLINGS)
    )


async def write_at_once(world, coordinators):
    """Each node accepts a 40,000-byte write before it receives the other nodes' writes."""
    for one in coordinators:
        for other in coordinators:
            if one != other:
                world.network.cut(one, other, Cut.STALL)
    writes = [asyncio.create_task(put(world, name, name, 40_000)) for name in coordinators]
    await asyncio.sleep(0.3)
    world.network.heal_all()
    await asyncio.gather(*writes)


@pytest.mark.slow
@pytest.mark.parametrize("outage", [False, True])
def test_siblings_larger_than_a_message_reach_every_replica_and_every_reader(outage):
    async def scenario(world):
        await world.start_all()
        homes = primaries(world.node("n1"), KEY)
        if outage:
            world.crash(homes[2])
            await asyncio.sleep(4)
        writers = homes[:2] if outage else homes
        await write_at_once(world, writers)
        await world.start_all()
        await asyncio.sleep(60)
        copies = {copies_by_node(world, KEY)[name][0] for name in homes}
        assert len(copies) == 1
        assert len(copies.pop()) > FRAME_BYTES_MAX - 64 * 1024
        assert not hints(world, KEY)
        for name in world.names:
            assert names(await get(world, name, KEY, R3)) == sorted(writers)

    in_world(1, OPTIONS, scenario)


def test_write_resolving_one_sibling_returns_all_remaining_siblings():
    async def scenario(world):
        await world.start_all()
        homes = primaries(world.node("n1"), KEY)
        elsewhere = next(name for name in world.names if name not in homes)
        await write_at_once(world, homes)
        await asyncio.sleep(10)
        state = await get(world, elsewhere, KEY, R3)
        [(dot, _), *_] = state.dots()
        with pytest.raises(BadRequest):
            await put(world, elsewhere, "one more", 1)
        written = await put(
            world, elsewhere, "new", 1, context={dot.actor: dot.counter}, return_state=True
        )
        assert len(names(written.state)) == len(homes)
        assert "new" in names(written.state)

    in_world(1, OPTIONS, scenario)


@pytest.mark.slow
def test_last_overwrite_of_large_value_wins_after_outage():
    async def scenario(world):
        await world.start_all()
        away = primaries(world.node("n1"), KEY)
        owner = next(name for name in world.names if name not in away)
        for name in away:
            world.crash(name)
        await asyncio.sleep(5)
        for number in range(5):
            await put(world, owner, f"v{number}", 40_000, policy=Conflicts.LATEST)
        await world.start_all()
        await asyncio.sleep(30)
        assert not hints(world, KEY)
        for name in world.names:
            assert names(await get(world, name, KEY, R3)) == ["v4"]

    in_world(1, OPTIONS, scenario)


@pytest.mark.slow
def test_write_is_rejected_if_siblings_would_exceed_limit_during_outage():
    async def scenario(world):
        await world.start_all()
        away = primaries(world.node("n1"), KEY)
        there = [name for name in world.names if name not in away]
        for name in away:
            world.crash(name)
        await asyncio.sleep(5)
        await put(world, there[0], "one", 40_000)
        for name in there:
            with pytest.raises(BadRequest):
                await put(world, name, "two", 40_000)
        await world.start_all()
        await asyncio.sleep(30)
        assert names(await get(world, there[0], KEY, R3)) == ["one"]

    in_world(1, OPTIONS, scenario)


def test_value_larger_than_a_message_is_rejected():
    async def scenario(world):
        await world.start_all()
        for name in world.names:
            with pytest.raises(BadRequest):
                await put(world, name, "huge", 60_000)
            assert names(await get(world, name, KEY, R3)) == []

    in_world(1, OPTIONS, scenario)

"""A node that is stopped leaves no write in doubt that was forwarded to it."""

import asyncio

import pytest

from dynamo.core.quorum import WriteQuorum
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.support.world import Options

pytestmark = pytest.mark.simulation

KEY = key_of("k")


def test_forwarded_writes_succeed_while_their_coordinator_stops():
    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        outsider = next(name for name in world.names if name not in owners)
        write = asyncio.create_task(put(world, outsider, KEY, "x", WriteQuorum(n=3, w=2)))
        while not world.node(owners[0]).forwarded.at_work:  # noqa: ASYNC110
            await asyncio.sleep(0.0001)
        await world.call(owners[0], lambda node: node.drain())
        assert not world.node(owners[0]).forwarded.at_work
        assert (await put(world, outsider, KEY, "y", WriteQuorum(n=3, w=2))).acks >= 2
        await world.stop(owners[0])
        assert (await write).acks >= 2

    in_world(1, Options(nodes=5), scenario)

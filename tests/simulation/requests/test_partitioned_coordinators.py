"""Write forwarding when coordinators cannot reach a quorum."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import QuorumError
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
W2 = WriteQuorum(n=3, w=2, sloppy=False)
NOTICED_S = 5.0


def outsider(world: World) -> NodeId:
    """A node that does not hold the key."""
    return next(name for name in world.names if name not in primaries(world.node(name), KEY))


def cut_between(world: World, a: NodeId, b: NodeId) -> None:
    world.network.cut(a, b, Cut.REFUSE)
    world.network.cut(b, a, Cut.REFUSE)


def test_write_skips_primary_that_cannot_reach_quorum() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, second, third = primaries(world.node("n1"), KEY)
        cut_between(world, first, second)
        cut_between(world, first, third)
        await asyncio.sleep(NOTICED_S)
        written = await put(world, outsider(world), KEY, "x", W2)
        assert written.acks >= 2
        assert set(holders(world, KEY)) >= {second, third}

    in_world(1, WorldOptions(nodes=5), scenario)


def test_write_fails_without_effect_if_no_primary_reaches_quorum() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, second, third = primaries(world.node("n1"), KEY)
        for a, b in ((first, second), (first, third), (second, third)):
            cut_between(world, a, b)
        await asyncio.sleep(NOTICED_S)
        with pytest.raises(QuorumError) as refused:
            await put(world, outsider(world), KEY, "x", W2)
        assert refused.value.definite
        assert not holders(world, KEY)

    in_world(1, WorldOptions(nodes=5), scenario)

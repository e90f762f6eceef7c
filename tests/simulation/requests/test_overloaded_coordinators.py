"""Write forwarding when coordinators are overloaded."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from chaos.simulation.world import World, WorldOptions
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import Overloaded
from dynamo.storage.engine import OnCommit
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
W2 = WriteQuorum(n=3, w=2)


def outsider(world: World) -> NodeId:
    """A node that does not hold the key."""
    return next(name for name in world.names if name not in primaries(world.node(name), KEY))


def overload(world: World, name: NodeId, asked: list[NodeId]) -> None:
    """Let a node refuse to coordinate from its own copy, and note that it was asked to."""

    def refuse(writes: object, on_stored: OnCommit) -> bytes | None:
        asked.append(name)
        raise Overloaded(f"{name} has too much to do")

    world.node(name).versions.change_own_copies = refuse


def test_write_goes_to_next_primary_if_first_is_overloaded() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        asked: list[NodeId] = []
        first, *_ = primaries(world.node("n1"), KEY)
        overload(world, first, asked)
        written = await put(world, outsider(world), KEY, "x", W2)
        assert written.acks >= 2
        assert asked == [first]

    in_world(1, WorldOptions(nodes=5), scenario)


def test_strict_write_fails_without_effect_after_two_overloaded_primaries() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        asked: list[NodeId] = []
        first, second, third = primaries(world.node("n1"), KEY)
        for name in (first, second, third):
            overload(world, name, asked)
        with pytest.raises(Overloaded) as refused:
            await put(world, outsider(world), KEY, "x", replace(W2, sloppy=False))
        assert refused.value.definite
        assert asked == [first, second]
        assert not holders(world, KEY)

    in_world(1, WorldOptions(nodes=5), scenario)


@pytest.mark.parametrize("nodes", [4, 5])
def test_sloppy_write_bypasses_overloaded_primaries_given_enough_stand_ins(nodes) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        asked: list[NodeId] = []
        for name in (overloaded := primaries(world.node("n1"), KEY)):
            overload(world, name, asked)
        with pytest.raises(Overloaded) if nodes == 4 else nullcontext():
            await put(world, outsider(world), KEY, "x", W2)
        assert asked == [*overloaded]
        assert bool(holders(world, KEY)) == (nodes == 5)

    in_world(1, WorldOptions(nodes=nodes), scenario)

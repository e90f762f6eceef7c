"""A read reports when it reached no primary, because stand-ins may miss existing keys."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.quorums.replication import Replication
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.delete import DeleteResult
from tests.planted.replacing import replaced
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
R2 = ReadQuorum(n=3, r=2)
W2 = WriteQuorum(n=3, w=2)
NOTICED_S = 5.0


async def read(world: World, at: str) -> tuple[bool, int]:
    """Whether a node finds the key, and with how many primaries."""
    request = world.node(at).coordinator.get(KEY, R2, RequestScope(10.0))
    state = await world.call(at, lambda _: request)
    return not state.is_empty, request.primaries


async def delete(world: World, at: str) -> DeleteResult:
    """Whether a delete finds the key, and whether only stand-ins have answered."""
    return await world.call(
        at,
        lambda node: node.coordinator.delete(
            KEY, None, R2, W2, Conflicts.SIBLINGS, RequestScope(10.0)
        ),
    )


def rebuilds_never_finish():
    return replaced(RebuildTracker, "wait_for_sources", lambda _: lambda _: asyncio.Event().wait())


def test_read_without_reachable_primaries_misses_key_and_reports_zero_primaries() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        holders = primaries(world.node("n1"), KEY)
        small_side = [name for name in world.names if name not in holders]
        await put(world, holders[0], KEY, "x", WriteQuorum(n=3, w=3))
        _, reached = await read(world, small_side[0])
        assert reached >= 2

        for here in small_side:
            for there in holders:
                world.network.cut(here, there, Cut.REFUSE)
                world.network.cut(there, here, Cut.REFUSE)
        await asyncio.sleep(NOTICED_S)
        assert await read(world, small_side[0]) == (False, 0)
        assert await delete(world, small_side[0]) == DeleteResult(
            was_there=False, replication=Replication(is_from_stand_ins=True)
        )
        found, reached = await read(world, holders[0])
        assert found
        assert reached >= 2

    in_world(1, WorldOptions(nodes=5), scenario)


def test_read_finds_key_with_one_reachable_primary() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, *others = primaries(world.node("n1"), KEY)
        await put(world, first, KEY, "x", WriteQuorum(n=3, w=3))
        for name in others:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        assert await read(world, NodeId(first)) == (True, 1)

    in_world(1, WorldOptions(nodes=5), scenario)


def test_rebuilding_primary_is_not_counted_as_reached() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        wiped, *keepers = primaries(world.node("n1"), KEY)
        await put(world, wiped, KEY, "x", WriteQuorum(n=3, w=3))
        for name in (wiped, *keepers):
            world.crash(name)
        world.wipe(wiped)
        await world.start(wiped)
        await asyncio.sleep(3 * NOTICED_S)
        assert not world.node(wiped).stores.rebuild.has_all_data
        for name in sorted({*world.names} - {*keepers}):
            assert await read(world, name) == (False, 0)

    in_world(1, WorldOptions(nodes=5, seeds=5), scenario)


def test_rebuilding_primaries_count_for_sloppy_updates_but_not_reads() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        sloppy = {"sloppy_quorum": True}
        await world.call("n1", lambda node: node.bucket_properties.change(DATABASES[1], sloppy))
        for name in ("n2", "n3"):
            await asyncio.sleep(NOTICED_S)
            world.crash(name)
            world.wipe(name)
            await world.start(name)
        await asyncio.sleep(NOTICED_S)
        world.crash("n1")  # only now, since a wiped node must have reached two others
        await asyncio.sleep(NOTICED_S)
        assert await redis(world, "n2", "SELECT 1", "INCR k") == ["OK", 1]
        assert (await redis(world, "n2", "SELECT 1", "GET k"))[1].startswith("TRYAGAIN")
        assert (await redis(world, "n2", "INCR k"))[0].startswith("TRYAGAIN")

    with rebuilds_never_finish():
        in_world(1, WorldOptions(seeds=3, partitions=8), scenario)

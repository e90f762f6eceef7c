"""Dynamo §4.6, hinted handoff: one test for each statement in the section.

The tests run complete nodes on virtual time, with read repair and anti-entropy disabled. As in the
paper's example, A is the key's first primary, and D is the first node after the primaries.
"""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.cluster.ring import ring_of
from dynamo.core.ids import NodeId, encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import QuorumError
from dynamo.settings.schema import NodeConfig
from dynamo.storage.tables import Table
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import copies_by_node, hints, holders
from tests.simulation.support.scenario import in_world
from tests.unit.core.rebalancing.clusters import initial_placement

pytestmark = pytest.mark.simulation

SETTINGS = NodeConfig(
    node_id=NodeId("any"), data_dir=Path("any"), read_repair=False, anti_entropy=False
)
FIVE = WorldOptions(nodes=5, settings=SETTINGS)

K = key_of("k")
NOTICED_S = 3.0
WRITE = WriteQuorum(n=3, w=2)
READ = ReadQuorum(n=3, r=2)


class Names(NamedTuple):
    """The nodes, named with the paper's letters."""

    a: NodeId
    b: NodeId
    c: NodeId
    d: NodeId
    e: NodeId


async def cluster(world: World) -> Names:
    await world.start_all()
    preferred = next(world.running_nodes()).view.preference_list(encode_key(K), 3)
    return Names(*preferred.primaries, *preferred.stand_ins)


@pytest.mark.parametrize("how", ["down", "unreachable"])
def test_write_goes_to_stand_in_when_primary_is_unavailable(how: str) -> None:
    async def scenario(world: World) -> None:
        names = await cluster(world)
        if how == "down":
            world.crash(names.a)
        else:
            for other in names[1:]:
                world.network.cut(other, names.a, Cut.DROP)
                world.network.cut(names.a, other, Cut.DROP)
        await asyncio.sleep(NOTICED_S)
        await put(world, names.b, K, "x", replace(WRITE, w=3))
        assert holders(world, K) == {names.b, names.c, names.d}

    in_world(1, FIVE, scenario)


def test_requests_use_first_n_healthy_nodes_of_preference_list() -> None:
    async def scenario(world: World) -> None:
        names = await cluster(world)
        world.crash(names.b)
        world.crash(names.d)
        await asyncio.sleep(NOTICED_S)
        written = await put(world, names.a, K, "x", replace(WRITE, w=3))
        assert written.acks == 3
        assert holders(world, K) == {names.a, names.c, names.e}
        state = await get(world, names.c, K, replace(READ, r=3))
        assert seen_in(state).values == {"x"}

    in_world(1, FIVE, scenario)


def test_hint_names_the_unavailable_primary_as_its_target() -> None:
    async def scenario(world: World) -> None:
        names = await cluster(world)
        world.crash(names.a)
        await asyncio.sleep(NOTICED_S)
        await put(world, names.b, K, "x", replace(WRITE, w=3))
        assert hints(world, K) == [(names.d, names.a)]

    in_world(1, FIVE, scenario)


def test_hints_are_stored_in_separate_table() -> None:
    async def scenario(world: World) -> None:
        names = await cluster(world)
        world.crash(names.a)
        await asyncio.sleep(NOTICED_S)
        await put(world, names.b, K, "x", replace(WRITE, w=3))
        disk = world.machines[names.d].disk
        assert len(disk.scan(Table.HINTS, b"", None, 10)) == 1
        assert disk.scan(Table.OBJECTS, b"", None, 10) == []

    in_world(1, FIVE, scenario)


def test_hints_are_scanned_periodically() -> None:
    """A stand-in that was down when A recovered must still deliver its hint."""

    async def scenario(world: World) -> None:
        names = await cluster(world)
        world.crash(names.a)
        await asyncio.sleep(NOTICED_S)
        await put(world, names.b, K, "x", replace(WRITE, w=3))
        world.crash(names.d)
        await world.start(names.a)
        await asyncio.sleep(60)
        await world.start(names.d)
        await until(lambda: holders(world, K) == {names.a, names.b, names.c}, within_s=10)

    in_world(1, FIVE, scenario)


def test_stand_in_delivers_hint_when_primary_recovers() -> None:
    async def scenario(world: World) -> None:
        names = await cluster(world)
        world.crash(names.a)
        await asyncio.sleep(NOTICED_S)
        await put(world, names.b, K, "x", replace(WRITE, w=3))
        await world.start(names.a)
        await until(lambda: copies_by_node(world, K)[names.a][0] is not None, within_s=5)
        copies = copies_by_node(world, K)
        assert copies[names.a][0] == copies[names.b][0]

    in_world(1, FIVE, scenario)


def test_stand_in_drops_delivered_hint_without_reducing_replica_count() -> None:
    async def scenario(world: World) -> None:
        names = await cluster(world)
        world.crash(names.a)
        await asyncio.sleep(NOTICED_S)
        await put(world, names.b, K, "x", replace(WRITE, w=3))
        await world.start(names.a)
        fewest = len(holders(world, K))

        def is_handed_over() -> bool:
            nonlocal fewest
            fewest = min(fewest, len(holders(world, K)))
            return not hints(world, K)

        await until(is_handed_over, within_s=10, every_s=0.0005)
        assert fewest == 3
        assert holders(world, K) == {names.a, names.b, names.c}

    in_world(1, FIVE, scenario)


def test_reads_and_writes_succeed_during_temporary_failures() -> None:
    """Each primary fails and recovers in turn."""

    async def scenario(world: World) -> None:
        names = await cluster(world)
        for number, away in enumerate(names[:3]):
            world.crash(away)
            await asyncio.sleep(NOTICED_S)
            at = names[(number + 1) % 3]
            state = await get(world, at, K, READ)
            await put(world, at, K, f"x{number}", WRITE, context=state.context())
            assert seen_in(await get(world, at, K, READ)).values == {f"x{number}"}
            await world.start(away)
            await world.wait_until_healthy()
            await until(lambda: not hints(world, K), within_s=10)

    in_world(1, FIVE, scenario)


def test_write_with_w_1_succeeds_with_one_live_node() -> None:
    async def scenario(world: World) -> None:
        names = await cluster(world)
        for name in names[:4]:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        written = await put(world, names.e, K, "x", replace(WRITE, w=1))
        assert written.acks == 1
        world.crash(names.e)
        await world.start_all()
        await until(lambda: holders(world, K) == set(names[:3]), within_s=30)

    in_world(1, FIVE, scenario)


def test_strict_write_fails_where_sloppy_write_succeeds() -> None:
    """This is why the paper does not enforce strict quorums. Here, a request can opt in."""

    async def scenario(world: World) -> None:
        names = await cluster(world)
        world.crash(names.a)
        world.crash(names.b)
        await asyncio.sleep(NOTICED_S)
        with pytest.raises(QuorumError):
            await put(world, names.c, K, "x", replace(WRITE, sloppy=False))
        await put(world, names.c, K, "x", WRITE)

    in_world(1, FIVE, scenario)


def test_each_object_is_replicated_across_data_centers() -> None:
    placement = initial_placement(9, zones=("east", "west", "north"))
    ring = ring_of(placement)
    for partition in range(32):
        primaries = ring.preference_list(partition, 3).primaries
        assert len({placement.members[name].zone for name in primaries}) == 3

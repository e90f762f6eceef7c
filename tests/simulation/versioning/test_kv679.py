"""Scenarios in which Riak lost acknowledged writes when a vector clock went backwards (kv679).

In each, a node forgot the dots that it had minted, because its disk was wiped, a hint was delivered
and dropped, or a tombstone was collected. It restarted its counter under the same actor id, so its
next write appeared older than the versions on other nodes. The tests are named after riak_test's
`kv679_dataloss`, `_dataloss_fb`, `_dataloss_fb2`, `_tombstone` and `_tombstone2`.
"""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import World, WorldOptions, until, with_slow_heartbeats
from dynamo.core.ids import Key, NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import hints, holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

FIVE = with_slow_heartbeats(WorldOptions(nodes=5, cluster=ClusterConfig(stragglers_s_max=3.0)))

NOTICED_S = 3.0
SETTLING_S = 22.0
COLLECTED_S = 60.0

KEY = key_of("k")
ALL = WriteQuorum(n=3, w=3)
TWO = WriteQuorum(n=3, w=2)
READ = ReadQuorum(n=3, r=2)
READ_ALL = ReadQuorum(n=3, r=3)


async def values(world: World, at: str, key: Key = KEY) -> set[str]:
    return set(seen_in(await get(world, at, key, READ_ALL)).values)


def primaries_and_others(world: World) -> tuple[list[NodeId], list[NodeId]]:
    """The primaries of the key, and the other nodes."""
    first = primaries(next(world.running_nodes()), KEY)
    return first, [name for name in world.names if name not in first]


async def crash(world: World, *names: NodeId) -> None:
    for name in names:
        world.crash(name)
    await asyncio.sleep(NOTICED_S)


async def hints_gone(world: World) -> None:
    await until(lambda: not hints(world, KEY), within_s=10)


def test_dataloss_wiped_coordinator_does_not_lose_blind_writes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        coordinator, *others = primaries_and_others(world)[0]
        for text in ("a", "b", "c"):
            await put(world, coordinator, KEY, text, ALL)
        world.crash(coordinator)
        world.wipe(coordinator)
        await world.start_all()
        await put(world, coordinator, KEY, "d", ALL)
        await until(lambda: world.node(coordinator).stores.rebuild.has_all_data, within_s=60)
        for name in (coordinator, *others):
            assert await values(world, name) == {"a", "b", "c", "d"}

    in_world(1, FIVE, scenario)


def test_dataloss_fb_wiped_fallback_does_not_lose_writes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, (fallback, other, third) = primaries_and_others(world)
        await crash(world, *first, third)
        for text in ("a", "b"):
            await put(world, fallback, KEY, text, TWO)
        assert {holder for holder, _ in hints(world, KEY)} == {fallback, other}
        world.crash(fallback)
        world.wipe(fallback)
        # A wiped node acknowledges writes only after it has reached two other nodes.
        await asyncio.gather(world.start(third), world.start(fallback))
        await until(lambda: world.machines[fallback].is_serving, within_s=20)
        synced = world.node(fallback).links.gossip.synced_peers
        await until(lambda: synced == {other, third}, within_s=20)
        await crash(world, third)
        await until(lambda: world.peer_status(fallback, other) == "up", within_s=10)
        await put(world, fallback, KEY, "c", TWO)
        await world.heal_all()
        await hints_gone(world)
        assert await values(world, first[0]) == {"a", "b", "c"}

    in_world(1, replace(FIVE, nodes=6), scenario)


@pytest.mark.parametrize("restarted", [False, True])
def test_dataloss_fb2_fallback_does_not_lose_writes_after_handoff(
    restarted: bool,
) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, (fallback, _) = primaries_and_others(world)
        written = set[str]()
        for outage in range(3):
            await crash(world, *first)
            for number in range(2):
                text = f"{outage}.{number}"
                await put(world, fallback, KEY, text, TWO)
                written.add(text)
            if restarted:
                world.crash(fallback)
            await world.heal_all()
            await hints_gone(world)
            assert await values(world, first[0]) == written
            assert holders(world, KEY) == set(first)

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("with_context", [False, True])
@pytest.mark.slow
def test_tombstone_on_dead_fallback_does_not_supersede_newer_value(
    with_context: bool,
) -> None:
    async def scenario(world: World) -> None:
        no_handoff = replace(FIVE, settings=replace(FIVE.settings, hinted_handoff=False))
        world.options = no_handoff
        await world.start_all()
        first, _ = primaries_and_others(world)
        await put(world, first[0], KEY, "old", ALL)
        await crash(world, first[2])
        assert await delete(world, first[0], KEY, READ, ALL)
        [(fallback, target)] = hints(world, KEY)
        assert target == first[2]
        await crash(world, fallback)
        await world.start(first[2])
        await until(lambda: world.peer_status(first[0], first[2]) == "up", within_s=10)
        assert await values(world, first[0]) == set()
        await asyncio.sleep(2 * COLLECTED_S)
        assert holders(world, KEY) == set(first), "the fallback is down: nothing may be forgotten"
        context = seen_in(await get(world, first[0], KEY, READ)).context
        await put(world, first[0], KEY, "new", ALL, context=context if with_context else None)
        world.options = FIVE
        await world.start_all()
        await hints_gone(world)
        await asyncio.sleep(2 * COLLECTED_S)
        for name in world.names:
            assert await values(world, name) == {"new"}

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("with_context", [False, True])
@pytest.mark.parametrize("wiped", [False, True])
@pytest.mark.slow
def test_tombstone2_on_crashed_primary_does_not_supersede_newer_value(
    with_context: bool, wiped: bool
) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, _ = primaries_and_others(world)
        await put(world, first[0], KEY, "old", ALL)
        assert await delete(world, first[0], KEY, READ_ALL, ALL)
        await crash(world, first[1])
        await asyncio.sleep(2 * COLLECTED_S)
        assert holders(world, KEY) == {first[0], first[2]}
        context = seen_in(await get(world, first[0], KEY, READ)).context
        if wiped:
            # The coordinator loses its state, so its next write uses a new actor.
            world.crash(first[0])
            world.wipe(first[0])
            await world.start(first[0])
            await until(lambda: world.machines[first[0]].is_serving, within_s=20)
        await put(world, first[0], KEY, "new", TWO, context=context if with_context else None)
        await world.start(first[1])
        await world.wait_until_healthy()
        await hints_gone(world)
        await asyncio.sleep(2 * COLLECTED_S)
        for name in world.names:
            assert await values(world, name) == {"new"}

    in_world(1, FIVE, scenario)


@pytest.mark.slow
def test_partly_collected_tombstone_does_not_supersede_newer_value() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        first, _ = primaries_and_others(world)
        await put(world, first[0], KEY, "old", ALL)
        assert await delete(world, first[0], KEY, READ_ALL, ALL)
        # The owner collects last, so crash it as soon as another replica has collected.
        await asyncio.sleep(SETTLING_S)
        await until(lambda: len(holders(world, KEY)) < 3, within_s=COLLECTED_S, every_s=0.0001)
        world.crash(first[0])
        dropped = next(name for name in first[1:] if name not in holders(world, KEY))
        await put(world, dropped, KEY, "new", TWO)
        await world.start_all()
        await hints_gone(world)
        await asyncio.sleep(COLLECTED_S)
        for name in world.names:
            assert await values(world, name) == {"new"}

    in_world(1, FIVE, scenario)

"""Keys whose coordinators restarted so often that a context names only the heads of their history.

Here that begins with the third actor, so that a few restarts will do.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.versioning import siblings
from dynamo.core.versioning.siblings import Context, ShortContext
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import holders, primaries, unsettled
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
ONE = WriteQuorum(n=3, w=1)
STRICT = WriteQuorum(n=3, w=2, sloppy=False)
ALL = WriteQuorum(n=3, w=3)
READ_ONE = ReadQuorum(n=3, r=1)
READ = ReadQuorum(n=3, r=2)
READ_ALL = ReadQuorum(n=3, r=3)

NOTICED_S = 3.0

FIVE = WorldOptions(nodes=5, cluster=ClusterConfig(stragglers_s_max=3.0))
UNREPAIRED = replace(
    FIVE,
    settings=replace(FIVE.settings, read_repair=False, anti_entropy=False, hinted_handoff=False),
)


@contextmanager
def heads_from_the_third_actor() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(siblings, "WHOLE_CONTEXT_ACTORS_MAX", 2)
        yield


@pytest.fixture(autouse=True)
def _short_histories_are_long() -> Iterator[None]:
    with heads_from_the_third_actor():
        yield


async def restart(world: World, *names: NodeId) -> None:
    for name in names:
        world.crash(name)
    await world.start_all()
    await asyncio.sleep(NOTICED_S)


async def miss_much(world: World) -> tuple[list[NodeId], Context]:
    """A value reaches all primaries; the last of them is away while it is replaced twice.

    Returns:
        The primaries, all there again, and the context of the newest value.
    """
    await world.start_all()
    first, second, behind = names = primaries(world.node("n1"), KEY)
    await put(world, behind, KEY, "old", ALL)
    world.crash(behind)
    await asyncio.sleep(NOTICED_S)
    for name in (first, second):
        context = (await get(world, first, KEY, READ)).context()
        await put(world, name, KEY, f"by {name}", STRICT, context=context)
    context = (await get(world, first, KEY, READ)).context()
    assert isinstance(context, ShortContext)
    assert len(context) == 1
    await restart(world)
    return names, context


async def values(world: World, at: str, quorum: ReadQuorum = READ_ONE) -> set[str]:
    return set(seen_in(await get(world, at, KEY, quorum)).values)


def left_after_a_write_where_much_was_missed(seed: int) -> set[str]:
    """What a replica shows that had missed what the client's context covers."""

    async def scenario(world: World) -> set[str]:
        (_, _, behind), context = await miss_much(world)
        assert await values(world, behind) == {"old"}
        await put(world, behind, KEY, "new", ONE, context=context)
        await asyncio.sleep(0.1)  # another replica may have been the first to store it
        return await values(world, behind)

    with heads_from_the_third_actor():
        return in_world(seed, UNREPAIRED, scenario)


def test_a_replica_that_missed_what_was_replaced_long_ago_does_not_bring_it_back() -> None:
    assert left_after_a_write_where_much_was_missed(1) == {"new"}


def test_a_delete_with_heads_leaves_nothing_at_a_replica_that_missed_much() -> None:
    async def scenario(world: World) -> None:
        (_, _, behind), context = await miss_much(world)
        assert await delete(world, behind, KEY, READ, ONE, context=context)
        assert await values(world, behind) == set()

    in_world(1, UNREPAIRED, scenario)


def test_a_node_without_a_copy_forwards_heads_as_they_are() -> None:
    async def scenario(world: World) -> None:
        names, context = await miss_much(world)
        outside = next(name for name in world.names if name not in names)
        await put(world, outside, KEY, "new", ALL, context=context)
        for name in names:
            assert await values(world, name) == {"new"}

    in_world(1, UNREPAIRED, scenario)


@pytest.mark.slow
def test_a_write_is_taken_while_all_are_away_who_have_seen_its_heads() -> None:
    async def scenario(world: World) -> None:
        (first, second, behind), context = await miss_much(world)
        world.crash(first)
        world.crash(second)
        await asyncio.sleep(NOTICED_S)
        await put(world, behind, KEY, "new", ONE, context=context)
        assert "new" in await values(world, behind)
        await world.start_all()
        await until(lambda: not unsettled(world, [KEY]), within_s=60)
        for name in world.names:
            assert await values(world, name, READ_ALL) == {"new"}

    repaired = replace(
        UNREPAIRED, settings=replace(UNREPAIRED.settings, hinted_handoff=True, anti_entropy=True)
    )
    in_world(1, repaired, scenario)


@pytest.mark.slow
def test_heads_of_a_key_that_was_deleted_and_collected_can_be_written_with() -> None:
    async def scenario(world: World) -> None:
        _, context = await miss_much(world)
        assert await delete(world, "n1", KEY, READ_ALL, ALL)
        await until(lambda: not holders(world, KEY), within_s=120)
        await put(world, "n1", KEY, "new", ALL, context=context)
        assert await values(world, "n1", READ_ALL) == {"new"}

    in_world(1, FIVE, scenario)

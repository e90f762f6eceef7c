"""Keys whose coordinators restarted so often that a context names only the heads of their history.

Here that begins with the third actor, so that a few restarts will do.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import replace

import pytest

from chaos.simulation.world import World, until
from dynamo.core.quorums.quorum import ReadQuorum
from tests.simulation.support.asking import delete, put
from tests.simulation.support.copies import holders, unsettled
from tests.simulation.support.long_histories import (
    ALL,
    FIVE,
    KEY,
    NOTICED_S,
    ONE,
    READ,
    UNREPAIRED,
    heads_from_the_third_actor,
    left_after_a_write_where_much_was_missed,
    miss_much,
    values,
)
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

READ_ALL = ReadQuorum(n=3, r=3)


@pytest.fixture(autouse=True)
def _short_histories_are_long() -> Iterator[None]:
    with heads_from_the_third_actor():
        yield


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

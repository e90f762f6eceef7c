"""Keys with so many actors that their contexts list only the heads of their history.

These tests lower that threshold to the third actor, so that a few restarts are enough.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import replace

import pytest

from chaos.simulation.world import World, until
from dynamo.core.quorums.quorum import ReadQuorum
from tests.simulation.support.asking import delete, put
from tests.simulation.support.copies import convergence_problems, holders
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


def test_stale_replica_does_not_resurrect_values_omitted_from_short_context() -> None:
    assert left_after_a_write_where_much_was_missed(1) == {"new"}


def test_delete_with_short_context_removes_values_on_stale_replica() -> None:
    async def scenario(world: World) -> None:
        (_, _, behind), context = await miss_much(world)
        assert await delete(world, behind, KEY, READ, ONE, context=context)
        assert await values(world, behind) == set()

    in_world(1, UNREPAIRED, scenario)


def test_non_replica_forwards_short_context_unchanged() -> None:
    async def scenario(world: World) -> None:
        names, context = await miss_much(world)
        outside = next(name for name in world.names if name not in names)
        await put(world, outside, KEY, "new", ALL, context=context)
        for name in names:
            assert await values(world, name) == {"new"}

    in_world(1, UNREPAIRED, scenario)


@pytest.mark.slow
def test_short_context_write_succeeds_while_up_to_date_replicas_are_down() -> None:
    async def scenario(world: World) -> None:
        (first, second, behind), context = await miss_much(world)
        world.crash(first)
        world.crash(second)
        await asyncio.sleep(NOTICED_S)
        await put(world, behind, KEY, "new", ONE, context=context)
        assert "new" in await values(world, behind)
        await world.start_all()
        await until(lambda: not convergence_problems(world, [KEY]), within_s=60)
        for name in world.names:
            assert await values(world, name, READ_ALL) == {"new"}

    repaired = replace(
        UNREPAIRED, settings=replace(UNREPAIRED.settings, hinted_handoff=True, anti_entropy=True)
    )
    in_world(1, repaired, scenario)


@pytest.mark.slow
def test_short_context_is_usable_after_key_is_collected() -> None:
    async def scenario(world: World) -> None:
        _, context = await miss_much(world)
        assert await delete(world, "n1", KEY, READ_ALL, ALL)
        await until(lambda: not holders(world, KEY), within_s=120)
        await put(world, "n1", KEY, "new", ALL, context=context)
        assert await values(world, "n1", READ_ALL) == {"new"}

    in_world(1, FIVE, scenario)

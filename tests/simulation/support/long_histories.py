"""Builds keys with so many actors that their contexts are shortened."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from chaos.simulation.world import World, WorldOptions
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.versioning import siblings
from dynamo.core.versioning.siblings import Context, ShortContext
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world

KEY = key_of("k")
ONE = WriteQuorum(n=3, w=1)
STRICT = WriteQuorum(n=3, w=2, sloppy=False)
ALL = WriteQuorum(n=3, w=3)
READ_ONE = ReadQuorum(n=3, r=1)
READ = ReadQuorum(n=3, r=2)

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
    names = primaries(world.node("n1"), KEY)
    first, second, behind = names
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

"""Changing bucket properties in a cluster, and their effect on requests."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.errors import BadRequest, QuorumError
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

BUCKET = Bucket(DEFAULT_BUCKET_TYPE, b"b")
KEY = key_of("k")


async def change(world: World, at: str, changes: dict[str, object]) -> None:
    await world.call(at, lambda node: node.bucket_properties.change(BUCKET, changes))


def cut_off(world: World, name: str) -> None:
    for other in world.names:
        if other != name:
            world.network.cut(name, other, Cut.DROP)
            world.network.cut(other, name, Cut.DROP)


def everywhere(world: World) -> dict[str, object]:
    """The properties of the bucket, which all nodes agree upon."""
    known = [node.properties.properties_of(BUCKET) for node in world.running_nodes()]
    assert known[0] is not None
    assert all(properties == known[0] for properties in known)
    return dict(known[0].everything)


@pytest.mark.parametrize("seed", range(3))
def test_concurrent_changes_to_different_properties_are_all_kept(seed: int) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await asyncio.gather(
            change(world, "n1", {"allow_mult": True}),
            change(world, "n2", {"n_val": 2}),
            change(world, "n3", {"r": 1}),
        )
        await world.wait_until_healthy()
        changed = everywhere(world)
        assert (changed["allow_mult"], changed["n_val"], changed["r"]) == (True, 2, 1)
        for name in world.names:
            world.crash(name)
        await world.start_all()
        assert everywhere(world) == changed

    in_world(seed, WorldOptions(nodes=3), scenario)


def test_conflicting_property_changes_merge_after_partition() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        cut_off(world, "n1")
        await asyncio.sleep(5)
        await change(world, "n1", {"last_write_wins": True, "r": "one"})
        await change(world, "n3", {"dvv_enabled": True, "w": "one"})
        world.network.heal_all()
        await world.wait_until_healthy()
        changed = everywhere(world)
        assert (changed["r"], changed["w"]) == ("one", "one")
        assert changed["last_write_wins"]
        assert changed["dvv_enabled"]
        # Neither requests nor other changes, nor a whole set written back, stumble over it.
        properties = world.node("n2").properties.properties_of(BUCKET)
        assert properties is not None
        await put(world, "n2", KEY, "x", properties.write_quorum())
        await change(world, "n2", {"pr": 1})
        await change(world, "n2", {**everywhere(world), "pw": 1})
        world.crash("n2")
        await world.start_all()
        assert everywhere(world) == {**changed, "pr": 1, "pw": 1}

    in_world(1, WorldOptions(nodes=3), scenario)


def test_delete_requires_write_quorum() -> None:
    """W=all lets clients read from any one replica, and a deleted value must be gone there too."""

    async def scenario(world: World) -> None:
        await world.start_all()
        await change(world, "n1", {"w": "all", "r": "one", "sloppy_quorum": False})
        await until(lambda: len(world.view_hashes()) == 1, within_s=10)
        properties = world.node("n1").properties.properties_of(BUCKET)
        assert properties is not None
        first, _, third = primaries(world.node("n1"), KEY)
        await put(world, first, KEY, "x", properties.write_quorum())
        cut_off(world, third)
        await asyncio.sleep(5)
        with pytest.raises(QuorumError) as refused:
            await delete(world, first, KEY, *properties.delete_quorums())
        assert (refused.value.needed, refused.value.got) == (3, 2)
        for name in world.names:
            seen = seen_in(await get(world, name, KEY, properties.read_quorum()))
            assert seen.values == {"x"}

    in_world(1, WorldOptions(nodes=3), scenario)


@pytest.mark.parametrize(("own", "default"), [({"w": 3}, {"n_val": 2}), ({"n_val": 2}, {"pr": 3})])
def test_default_that_would_break_a_bucket_is_rejected(own, default) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await change(world, "n1", own)
        its_type = Bucket(DEFAULT_BUCKET_TYPE, b"")
        with pytest.raises(BadRequest, match="default/b"):
            await world.call("n1", lambda node: node.bucket_properties.change(its_type, default))
        await change(world, "n1", {"n_val": 3})
        await world.call("n1", lambda node: node.bucket_properties.change(its_type, default))

    in_world(1, WorldOptions(partitions=8), scenario)

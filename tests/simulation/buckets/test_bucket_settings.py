"""Bucket properties that the settings define: editing the settings, and updating them online."""

from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Bucket, Key
from dynamo.core.regions.changes import ShareRequest
from dynamo.errors import BadRequest
from dynamo.settings.schema import ClusterConfig
from tests.simulation.regions.globe import on_globe, options_of
from tests.simulation.support.one_object import bodies, read, write
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

ORDINARY, CONSISTENT = {"seats": {"allow_mult": False}}, {"seats": {"consistent": True}}
OPTIONS = WorldOptions(nodes=3, partitions=8, cluster=ClusterConfig(bucket_types=ORDINARY))
REGIONS = replace(options_of(10.0), cluster=OPTIONS.cluster)
HALL, DEFAULT = Bucket(b"seats", b"hall"), Bucket(b"default", b"")


async def update(world, bucket, **changes):
    await world.call(world.names[0], lambda node: node.bucket_properties.change(bucket, changes))


async def stop_and_configure(world, **settings):
    await world.wait_until_healthy()
    for name in world.names:
        await world.stop(name)
    world.cluster = replace(world.cluster, **settings)


async def assert_consistent_type_is_rejected(world, remedy):
    """No node starts with the type made consistent, and all start with the previous settings."""
    await stop_and_configure(world, bucket_types=CONSISTENT)
    for name in world.names:
        await world.start(name)
        assert remedy in (world.machines[name].gave_up or "")
        world.crash(name)
    world.cluster = replace(world.cluster, bucket_types=ORDINARY)
    await world.start_all()


async def assert_consistent_type_works(world):
    await stop_and_configure(world, bucket_types=CONSISTENT)
    await world.start_all()
    results = [await write(world, name, Key(*HALL, b"a1"), b"booked") for name in world.names]
    assert [bool(result) for result in results] == [True, False, False]


def test_startup_rejects_consistent_type_until_eviction_is_disabled():
    async def scenario(world):
        await world.start_all()
        await update(world, HALL, eviction="allkeys-random")
        await assert_consistent_type_is_rejected(world, "dynamo bucket update --type seats hall")
        await update(world, HALL, eviction="noeviction")
        await assert_consistent_type_works(world)

    in_world(1, OPTIONS, scenario)


def test_startup_rejects_consistent_type_while_replicated_across_regions():
    async def scenario(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="seats")
        await assert_consistent_type_is_rejected(globe.worlds["us"], "unshare --type seats")
        await globe.operate("us", lambda admin: admin.share(ShareRequest(bucket_type="seats")))
        await assert_consistent_type_works(globe.worlds["us"])

    on_globe(scenario, REGIONS)


@pytest.mark.parametrize(
    "stored", [{"w": 1, "allow_mult": True}, {"last_write_wins": True, "dvv_enabled": False}]
)
def test_startup_tolerates_harmless_contradictions(stored):
    async def scenario(world):
        await world.start_all()
        await update(world, HALL, **stored)
        await assert_consistent_type_works(world)

    in_world(1, OPTIONS, scenario)


def test_activation_rejects_consistent_type_if_a_bucket_has_eviction_enabled():
    async def scenario(world):
        await world.start_all()
        await update(world, HALL, eviction="allkeys-random")
        await stop_and_configure(world, bucket_types={})
        await world.start_all()
        await world.call("n1", lambda node: node.bucket_types.create(b"seats", CONSISTENT["seats"]))
        with pytest.raises(BadRequest, match="eviction"):
            await world.call("n1", lambda node: node.bucket_types.activate(b"seats"))

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("bucket_type", [b"default", b"seats"])
def test_type_update_reaches_a_stopped_node_and_survives_restarts(bucket_type):
    async def scenario(world):
        await world.start_all()
        await world.stop("n3")
        await update(world, Bucket(bucket_type, b""), allow_mult=True)
        await world.start_all()
        await stop_and_configure(world)
        await world.start_all()
        key = Key(bucket_type, b"b", b"k")
        for body in (b"a", b"b"):
            await write(world, "n3", key, body)
        assert bodies(await read(world, "n3", key)) == [b"a", b"b"]

    in_world(1, OPTIONS, scenario)


def test_type_update_preserves_the_conflict_policy_of_a_replicated_bucket():
    async def scenario(globe):
        await globe.link("eu", "us")
        for world in globe.worlds.values():  # a bucket can pin only an explicit policy
            await update(world, DEFAULT, allow_mult=False)
        await globe.share("eu", "us", bucket_type="default", bucket="b")
        us, shared = globe.worlds["us"], Bucket(b"default", b"b")
        with pytest.raises(BadRequest, match="default/b is shared"):
            await update(us, DEFAULT, allow_mult=True)
        await update(us, shared, allow_mult=False)
        await update(us, DEFAULT, allow_mult=True)
        with pytest.raises(BadRequest, match="default/b is shared"):
            await us.call("us1", lambda node: node.bucket_properties.reset(shared))

        await stop_and_configure(us, bucket_defaults={"last_write_wins": True})
        await us.start_all()
        assert "last_write_wins" in (await globe.status("us")).shares[0].problem
        await update(us, DEFAULT, r=3)
        await update(us, DEFAULT, last_write_wins=False)
        await us.wait_until_healthy()
        assert "conflict policy" not in (await globe.status("us")).shares[0].problem

    on_globe(scenario, REGIONS)

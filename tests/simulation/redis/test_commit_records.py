"""Where commit records are stored, what they contain, and that no other region gets them."""

import asyncio
from dataclasses import replace

import pytest

from dynamo.core.buckets.property_settings import (
    LEVEL_14_SLOTS_PREFIX,
    SLOTS_PREFIXES,
    slots_bucket,
)
from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.core.ids import decode_key
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.regions.node.sending import anti_entropy, replication_streams
from dynamo.storage.records import PARTITION_BYTES
from dynamo.storage.tables import Table
from tests.simulation.regions.globe import on_globe
from tests.simulation.support.redis_clients import redis, send
from tests.simulation.support.redis_scenarios import THREE, story
from tests.simulation.support.scenario import in_world
from tests.simulation.support.stalled_commits import stall_next_commit
from tests.simulation.support.upgrades import at_previous_level, upgrade

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

SECRET = "the value of a key"


def stored_slots(world):
    """The key and the state of every copy of a slot."""
    return [
        (decode_key(key), node.stores.objects.get(key))
        for node in world.running_nodes()
        for row in node.stores.engine.keys(Table.OBJECTS, b"", None, 10_000)
        if (key := row[PARTITION_BYTES:]).startswith(SLOTS_PREFIXES)
    ]


async def set_n_val(world, database, n_val):
    await world.call("n1", lambda node: node.bucket_properties.change(database, {"n_val": n_val}))
    await world.wait_until_healthy(within_s=120)


def test_record_has_no_values_and_the_replicas_of_its_most_replicated_key():
    @story(replace(THREE, nodes=5))
    async def _(world, first, *_others):
        await set_n_val(world, DATABASES[0], 5)
        await redis(world, first, ("MSET", "a", SECRET * 100, "b", SECRET * 100))
        await asyncio.sleep(0.5)
        slots = stored_slots(world)
        assert [key[:2] for key, _ in slots] == [slots_bucket(5)] * 5
        assert all(len(state) < 300 and SECRET.encode() not in state for _, state in slots)


@pytest.mark.parametrize("n_val", [1, 5])
def test_record_survives_a_change_of_its_keys_replicas(monkeypatch, n_val):
    monkeypatch.setattr("dynamo.node.transactions.resolver.SWEEP_PAUSE_S", 1000)

    @story(replace(THREE, nodes=5))
    async def _(world, first, second, _third):
        await set_n_val(world, DATABASES[0], n_val)
        await redis(world, first, "MSET a 1 b 1")
        has_stopped, _ = stall_next_commit(monkeypatch, has_committed=True)
        mset = asyncio.create_task(send(world, first, "MSET a 2 b 2"))
        await has_stopped.wait()
        await set_n_val(world, DATABASES[0], 3)
        await mset
        assert await redis(world, second, "GET a", "GET b") == ["2", "2"]


@pytest.mark.parametrize(("has_committed", "value"), [(False, None), (True, "1")])
def test_transaction_of_level_14_is_ended_after_the_upgrade(monkeypatch, has_committed, value):
    monkeypatch.setattr("dynamo.node.transactions.resolver.SWEEP_PAUSE_S", 1000)

    async def scenario(world):
        await at_previous_level(world)
        has_stopped, _ = stall_next_commit(monkeypatch, has_committed=has_committed)
        mset = asyncio.create_task(send(world, "n1", "MSET a 1 b 1"))
        await has_stopped.wait()
        world.crash("n1")
        await mset
        assert {key[:2] for key, _ in stored_slots(world)} <= {slots_bucket(0)}
        await world.start_all()
        await upgrade(world)
        assert await redis(world, "n2", "GET a", "GET b") == [value, value]

    in_world(1, THREE, scenario)


@pytest.mark.parametrize("sends_records", [False, True], ids=["this release", "0.15.0"])
def test_other_region_stores_no_record_of_level_14(monkeypatch, sends_records):
    monkeypatch.setattr("chaos.simulation.world.LEVEL_MAX", LEVEL_MIN)
    if sends_records:
        for module in anti_entropy, replication_streams:
            monkeypatch.setattr(module, "LEVEL_14_SLOTS_PREFIX", b"\0")

    async def steps(globe):
        await globe.link("eu", "us")
        eu = globe.worlds["eu"]
        await redis(eu, "eu1", "MSET a 1 b 1")
        await globe.share("eu", "us", bucket_type="redis", claims="each")
        await globe.wait("eu", "us")
        await asyncio.sleep(12)
        assert await redis(globe.worlds["us"], "us1", "MGET a b") == [["1", "1"]]
        assert stored_slots(eu)
        assert not stored_slots(globe.worlds["us"])
        assert sends_records or not any(LEVEL_14_SLOTS_PREFIX in data for data in globe.streams)

    on_globe(steps)

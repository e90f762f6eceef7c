"""No edit of the settings makes stored keys unreachable."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.world import WorldOptions
from dynamo import Client
from dynamo.core.ids import Key
from dynamo.node.stranded_keys import RECORD_KEY
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.tables import Table
from tests.simulation.support.one_object import bodies, context_in, read, remove, write
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = Key(b"invoices", b"b", b"k")


def run(scenario, types, level=15):
    async def started(world):
        serve_clients(world)
        for machine in world.machines.values():
            machine.level_max = level
        await world.start_all()
        await scenario(world)

    cluster = ClusterConfig(bucket_types=types)
    in_world(1, WorldOptions(nodes=3, partitions=8, cluster=cluster), started)


async def configure(world, types):
    await asyncio.sleep(1)
    for name in world.names:
        await world.stop(name)
    world.cluster = replace(world.cluster, bucket_types=types)


async def assert_accepted(world, types):
    await configure(world, types)
    await world.start_all()


async def assert_refused(world, types, cause, nodes=None):
    """The nodes refuse the types every time, and then start with the previous ones."""
    previous = world.cluster.bucket_types
    await configure(world, types)
    for name in 2 * list(nodes or world.names):
        await world.start(name)
        refusal = world.machines[name].gave_up or ""
        assert cause in refusal
        assert "previous settings" in refusal
        world.crash(name)
    world.cluster = replace(world.cluster, bucket_types=previous)
    await world.start_all()


async def flush(world):
    with application(world):
        async with Client(url("n1")) as client:
            await client.bucket("b", bucket_type="invoices").flush()


@pytest.mark.parametrize("level", [14, 15])
@pytest.mark.parametrize("edited", [{}, {"invoices": {"active": False}}, {"invoice": {}}])
def test_type_with_keys_cannot_be_dropped(edited, level):
    async def scenario(world):
        await write(world, "n1", KEY, b"paid")
        await assert_refused(world, edited, "invoices")
        assert bodies(await read(world, "n1", KEY)) == [b"paid"]
        record = world.node("n1").stores.engine.get(Table.META, RECORD_KEY)
        assert (record is None) == (level == 14)

    run(scenario, {"invoices": {}}, level)


@pytest.mark.parametrize("level", [14, 15])
@pytest.mark.parametrize("emptied_by", ["delete", "flush", "expiry"])
def test_empty_type_can_be_dropped(emptied_by, level):
    async def scenario(world):
        await write(world, "n1", KEY, b"paid")
        await write(world, "n1", KEY._replace(bucket_type=b"default"), b"kept")
        if emptied_by == "delete":
            await remove(world, "n1", KEY)
        elif emptied_by == "flush":
            await flush(world)
        await asyncio.sleep(2 if emptied_by == "expiry" else 0)
        await assert_accepted(world, {})

    run(scenario, {"invoices": {"ttl_s": 1} if emptied_by == "expiry" else {}}, level)


@pytest.mark.parametrize("level", [14, 15])
def test_hint_keeps_a_type_from_being_dropped(level):
    async def scenario(world):
        for name in "n2", "n3":
            await world.stop(name)
        await asyncio.sleep(10)
        for number in range(20):
            await write(world, "n1", KEY._replace(key=b"%d" % number), b"paid")
            stores = world.node("n1").stores
            if stores.hints.hint_count:
                break
            await remove(world, "n1", KEY._replace(key=b"%d" % number))
        await world.stop("n1")
        world.cluster = replace(world.cluster, bucket_types={})
        await world.start("n1")
        assert "invoices" in world.machines["n1"].gave_up

    run(scenario, {"invoices": {"n_val": 1}}, level)


@pytest.mark.parametrize("edited", [{}, {"datatype": "set"}, {"consistent": True}])
def test_datatype_changes_only_while_the_type_is_empty(edited):
    async def scenario(world):
        with application(world):
            async with Client(url("n1")) as client:
                await client.bucket("b", bucket_type="invoices").counter("k").increment(1)
        await assert_refused(world, {"invoices": edited}, "datatype")
        await flush(world)
        await assert_accepted(world, {"invoices": edited})
        if "datatype" not in edited:
            await write(world, "n1", KEY, b"paid")
        await assert_accepted(world, {"invoices": edited})

    run(scenario, {"invoices": {"datatype": "counter"}})


def test_settings_cannot_redefine_a_type_that_was_created_at_run_time():
    async def scenario(world):
        await world.call("n1", lambda node: node.bucket_types.create(b"invoices", {}))
        await world.call("n1", lambda node: node.bucket_types.activate(b"invoices"))
        await write(world, "n1", KEY, b"paid")
        await assert_refused(world, {"invoices": {"datatype": "set"}}, "datatype")
        await assert_refused(world, {"invoices": {"active": False}}, "inactive")
        await assert_accepted(world, {"invoices": {}})
        await assert_accepted(world, {})
        assert bodies(await read(world, "n1", KEY)) == [b"paid"]

    run(scenario, {})


def test_type_becomes_consistent_only_without_siblings():
    async def scenario(world):
        for body in b"a", b"b":
            await write(world, "n1", KEY, body)
        await assert_refused(world, {"invoices": {"consistent": True}}, "siblings")
        await write(world, "n1", KEY, b"c", context=context_in(await read(world, "n1", KEY)))
        for properties in {"consistent": True}, {}:
            await assert_accepted(world, {"invoices": properties})
            assert bodies(await read(world, "n1", KEY)) == [b"c"]

    run(scenario, {"invoices": {}})


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 1)])
def test_keys_stay_readable_while_an_edited_n_val_is_rebalanced(before, after):
    async def scenario(world):
        await assert_accepted(world, {"invoices": {"n_val": before}})
        keys = [KEY._replace(key=b"%d" % number) for number in range(30)]
        for key in keys:
            await write(world, "n1", key, b"paid")
        await assert_accepted(world, {"invoices": {"n_val": after}})
        for key in keys:
            for name in world.names:
                assert bodies(await read(world, name, key)) == [b"paid"]

    run(scenario, {})

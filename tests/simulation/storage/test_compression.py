"""Values are compressed once for all replicas, and clients see no difference."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock

import pytest

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.encoding import codec
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.values import Value
from dynamo.errors import BadRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.records import PARTITION_BYTES, unseal
from dynamo.storage.tables import Table
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sockets import RedisSocket
from tests.simulation.swarm.cluster.plan_overrides import with_quorums, with_troubles
from tests.simulation.swarm.cluster.plans import draw_steady
from tests.simulation.swarm.cluster.profile import run_plan

pytestmark = pytest.mark.simulation

THREE = WorldOptions(nodes=3, partitions=8)
TEXT = "milk and eggs, " * 200
OBJECT, STRING = Key(b"default", b"b", b"k"), Key(b"redis", b"0", b"k")
ALL = RequestOptions(r="all", w="all")


async def put(world):
    value = Value(body=TEXT.encode())
    await world.ask("n1", lambda api: api.objects.put(OBJECT, value, None, ALL, RequestScope(5)))


async def stored(world, key):
    """The state of a key, once all replicas have the same bytes."""

    def copies():
        return {node.stores.objects.get(encode_key(key)) for node in world.running_nodes()}

    await until(lambda: len(copies()) == 1, within_s=1)
    return copies().pop()


async def compressed(world):
    """Check what clients see of both keys, and return whether each is stored compressed."""
    view = await world.ask("n2", lambda api: api.objects.get(OBJECT, ALL, RequestScope(5)))
    assert {value.body for _, value in view.values} == {TEXT.encode()}
    replies = await RedisSocket(world, "n2").pipeline(("GET", "k"), ("STRLEN", "k"))
    assert replies == [TEXT, len(TEXT)]
    return [len(await stored(world, key)) < len(TEXT) for key in (OBJECT, STRING)]


async def written(world):
    await put(world)
    assert await RedisSocket(world, "n1").ask("SET", "k", TEXT) == "OK"
    return await compressed(world)


async def change(world, key, **properties):
    await world.call("n1", lambda node: node.bucket_properties.change(Bucket(*key[:2]), properties))


def test_compression_property_applies_only_to_later_writes():
    async def scenario(world):
        await world.start_all()
        for key in (OBJECT, STRING):
            await change(world, key, compression=False)
        assert await written(world) == [False, False]
        for key in (OBJECT, STRING):
            await change(world, key, compression=True)
        assert await compressed(world) == [False, False]
        assert await written(world) == [True, True]
        await world.ask(
            "n3", lambda api: api.objects.touch(OBJECT, RequestOptions(ttl_s=99), RequestScope(5))
        )
        assert await RedisSocket(world, "n3").ask("EXPIRE", "k", "99") == 1
        assert await compressed(world) == [True, True]
        for key in (OBJECT, STRING):
            await change(world, key, compression=False)
        assert await compressed(world) == [True, True]
        assert await written(world) == [False, False]

    in_world(0, THREE, scenario)


@pytest.mark.parametrize("expiry", [(), ("EX", "99")])
def test_strings_are_stored_in_compact_format(expiry):
    text = make_incompressible_text(200)

    async def saved_bytes(world, name):
        assert await RedisSocket(world, name).ask("SET", "k", text, *expiry) == "OK"
        await asyncio.sleep(0.5)  # for the third replica
        assert await RedisSocket(world, "n2").ask("GET", "k") == text
        [(place, record)] = world.machines["n1"].disk.scan(Table.OBJECTS, b"", None, 2)
        return 8 + len(unseal(place, PARTITION_BYTES, record)[1]) - len(record)

    async def scenario(world):
        await world.start_all()
        assert await saved_bytes(world, "n1") >= 95
        await world.stop("n1")
        await world.start_all()
        assert await saved_bytes(world, "n2") >= 70  # the clock has two actors
        assert await RedisSocket(world, "n1").ask("FLUSHDB") == "OK"
        await until(lambda: not world.machines["n1"].disk.count(Table.OBJECTS), within_s=9)
        assert await saved_bytes(world, "n1") >= 95

    in_world(0, THREE, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_invariants_hold_for_compressed_values_during_partitions(seed, monkeypatch):
    plan = with_troubles(with_quorums(draw_steady(seed), 2, sloppy=True), "split", "isolate")
    troubles = replace(plan.troubles, at_once=1, pause_s=2.0, lasts_s=1.0)
    plan = replace(plan, troubles=troubles, trouble_s=12.0)
    decompressed = Mock(wraps=codec.values.decompress_body)
    monkeypatch.setattr(codec.values, "decompress_body", decompressed)
    assert not run_plan(seed, plan).violations
    assert decompressed.called


def test_siblings_size_limit_uses_uncompressed_size():
    async def scenario(world):
        await world.start_all()
        await change(world, OBJECT, allow_mult=True)
        for _ in range(10):
            await put(world)
        assert len(await stored(world, OBJECT)) < len(TEXT)
        with pytest.raises(BadRequest, match="siblings"):
            await put(world)

    settings = replace(THREE.settings, siblings_bytes_max=32_000, object_bytes_max=10_000)
    in_world(0, replace(THREE, settings=settings), scenario)

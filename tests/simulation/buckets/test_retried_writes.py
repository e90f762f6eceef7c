"""Retried writes across coordinators, tombstone collection, restores and regions."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket, Key, encode_bucket, encode_key
from dynamo.core.objects.generations import Generation
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Value
from dynamo.errors import (
    AttemptRejected,
    ConditionFailed,
    IdempotencyKeyReused,
    OutcomeUnknown,
    RequestError,
)
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.simulation.regions.globe import CARTS, on_globe
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.one_object import bodies, read, remove, split, write
from tests.simulation.support.restoring import restore_dump, take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

CLUSTER = ClusterConfig(bucket_types={"one": {"consistent": True}})
THREE = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_share=0), cluster=CLUSTER)
KEY = Key(b"one", b"b", b"k")


def story(options=THREE):
    """Runs a story in a started world. It gets the primaries of `KEY`, then the other nodes."""

    def run(steps):
        async def scenario(world):
            await world.start_all()
            first = primaries(world.node("n1"), KEY)
            return await steps(world, *first, *sorted({*world.names} - {*first}))

        return in_world(1, options, scenario)

    return run


def new_uuid(world, ahead_ms=0):
    return (next(world.running_nodes()).cluster_ms() + ahead_ms).to_bytes(6) + b"0123456789"


async def put(world, node, uuid, number, body=b"mine", key=KEY, **asked):
    terms = key, Value(body=body), None, RequestOptions(**asked), RequestScope(5.0)
    await world.ask(node, lambda api: api.objects.put(*terms, attempt=Attempt(uuid, number)))


async def strand_first_attempt(world, node):
    """Store an attempt only on its coordinator, which then crashes. Returns its UUID."""
    uuid, copies = new_uuid(world), world.node(node).stores.objects
    writing = asyncio.create_task(put(world, node, uuid, 1))
    await until(lambda: copies.newest_state(encode_key(KEY)), within_s=1, every_s=0.00001)
    split(world, [node], Cut.DROP)
    with pytest.raises(RequestError):
        await writing
    world.crash(node)
    world.network.heal_all()
    await asyncio.sleep(3)
    assert holders(world, KEY) <= {node}
    return uuid


def test_forwarded_retry_is_replayed_by_a_new_coordinator():
    @story(replace(THREE, nodes=4))
    async def _(world, first, _second, _third, outsider):
        await put(world, outsider, uuid := new_uuid(world), 1)
        world.crash(first)
        await asyncio.sleep(1)
        await put(world, outsider, uuid, 2)
        with pytest.raises(IdempotencyKeyReused):
            await put(world, outsider, uuid, 2, b"different")
        with pytest.raises(AttemptRejected):
            await put(world, outsider, new_uuid(world, -60_000), 2)


@pytest.mark.parametrize("ttl_s", [None, 0.001], ids=["deleted", "expired"])
def test_key_is_collected_only_after_its_retries_have_expired(ttl_s):
    @story()
    async def _(world, first, *_):
        await asyncio.sleep(80)  # the collector's waits have passed before the write
        await put(world, first, uuid := new_uuid(world, 29_900), 1, ttl_s=ttl_s)
        if ttl_s is None:
            await remove(world, first, KEY)
        await until(lambda: len(holders(world, KEY)) == 3, within_s=1)
        await until(lambda: len(holders(world, KEY)) < 3, within_s=300, every_s=0.5)
        await asyncio.sleep(0.5)
        with pytest.raises(AttemptRejected):
            await put(world, first, uuid, 2, ttl_s=ttl_s)


def test_ledger_of_an_outranked_attempt_is_ignored():
    @story()
    async def _(world, first, second, _third):
        uuid = await strand_first_attempt(world, first)
        assert await write(world, second, KEY, b"other")
        await world.start_all()
        with pytest.raises(ConditionFailed):
            await put(world, first, uuid, 2)


def test_replay_makes_a_stranded_attempt_durable():
    @story()
    async def _(world, first, second, _third):
        uuid = await strand_first_attempt(world, first)
        await world.start_all()
        await put(world, first, uuid, 2)
        world.crash(first)
        await asyncio.sleep(1)
        assert bodies(await read(world, second, KEY)) == [b"mine"]


def test_ledger_survives_dump_and_restore():
    @story()
    async def source(world, first, *_):
        await put(world, first, uuid := new_uuid(world), 1)
        return uuid, await take_dump(world)

    @story(replace(THREE, cluster=ClusterConfig(name="other")))
    async def _(world, first, *_):
        uuid, dump = source
        assert await restore_dump(world, dump) == {"restored": 1}
        await put(world, first, uuid, 2)
        await remove(world, first, KEY)
        await put(world, first, later := new_uuid(world, 9000), 1, b"later")
        await remove(world, first, KEY)
        assert await restore_dump(world, dump, undelete=True) == {"restored": 1}
        await put(world, first, later, 2, b"later")
        assert bodies(await read(world, first, KEY)) == [b"mine"]


def test_retry_cancels_an_attempt_in_another_region():
    async def steps(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket="b")
        eu, us, key = globe.worlds["eu"], globe.worlds["us"], Key(CARTS.encode(), b"b", b"k")
        uuid = new_uuid(eu)
        await asyncio.gather(put(eu, "eu1", uuid, 1, key=key), put(us, "us1", uuid, 2, key=key))
        await asyncio.sleep(2)
        for view in await read(eu, "eu1", key), await read(us, "us1", key):
            assert (len(view.state), bodies(view)) == (2, [b"mine"])

    on_globe(steps)


async def flush(world, node, key):
    await world.call(node, lambda node: node.flusher.flush([Bucket(*key[:2])]))


@pytest.mark.parametrize("key", [KEY, Key(b"default", b"b", b"k")], ids=["consistent", "ordinary"])
@pytest.mark.parametrize("fault", ["missed", "restart", "skew"])
def test_flush_rejects_only_earlier_writes(key, fault):
    @story()
    async def _(world, first, second, third):
        if fault == "skew":
            world.set_clock(first, 3_600_000)
            world.set_clock(third, -3_600_000)
            await asyncio.sleep(10)
        await put(world, second, uuid := new_uuid(world), 1, key=key)
        if fault == "missed":  # the third node learns of the flush only through the write
            flushed = Generation(encode_bucket(Bucket(*key[:2])), era=0, number=1)
            for node in first, second:
                world.node(node).view.merge_gossip_record(flushed.to_gossip_record())
        else:
            await flush(world, first, key)
        if fault == "restart":
            world.crash(third)
            await world.start_all()
        with pytest.raises(OutcomeUnknown if fault == "restart" else AttemptRejected):
            await put(world, third, uuid, 2, key=key)
        with pytest.raises((OutcomeUnknown, AttemptRejected)):
            await put(world, third, uuid, 1, key=key)
        assert bodies(await read(world, second, key)) == []
        await flush(world, first, key)
        await put(world, third, new_uuid(world), 1, key=key)


def test_restarted_node_does_not_reject_a_write_from_after_the_flush():
    @story()
    async def _(world, first, second, third):
        await flush(world, first, KEY)
        await put(world, second, uuid := new_uuid(world), 1)
        await remove(world, second, KEY)
        world.crash(third)
        await asyncio.sleep(1)
        await world.start_all()
        with pytest.raises(OutcomeUnknown):
            await put(world, third, uuid, 1)
        with pytest.raises(AttemptRejected):  # a client can still correct its clock
            await put(world, third, new_uuid(world, -60_000), 1)
        await put(world, second, uuid, 2)
        assert bodies(await read(world, second, KEY)) == []

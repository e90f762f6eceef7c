"""Batched requests have the same guarantees as single requests."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.api import bulk
from dynamo.api.bulk import ObjectPut
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.ids import Bucket, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DeadlineExceeded, ObjectTooLarge, QuorumError, TooManySiblings
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.tree_index import state_digest
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import hints, holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

BUCKET = Bucket(*key_of("k")[:2])
KEYS = [key_of(f"k{number}") for number in range(70)]
W2, W3, R2 = WriteQuorum(n=3, w=2), WriteQuorum(n=3, w=3), ReadQuorum(n=3, r=2)
TOMBSTONE = Value(body=b"", content_type="", deleted=True)


def cluster(nodes, **settings):
    settings = replace(WorldOptions().settings, anti_entropy=False, **settings)
    keeps_siblings = replace(WorldOptions().cluster, bucket_defaults={"allow_mult": True})
    return WorldOptions(nodes=nodes, settings=settings, cluster=keeps_siblings)


async def put_many(world, keys, quorum, text=None, timeout_s=10.0):
    puts = [ObjectPut(key.key, Value(body=text or key.key)) for key in keys]
    asked = RequestOptions(w=quorum.w)
    done = await world.ask("n1", lambda api: api.bulk.put_many(BUCKET, puts, asked, timeout_s))
    return [one if isinstance(one, Exception) else None for one in done]


async def get_many(world, keys):
    wanted = [key.key for key in keys]
    found = await world.ask("n1", lambda api: api.bulk.get_many(BUCKET, wanted, NO_OPTIONS, 10))
    return [one if isinstance(one, Exception) else seen_in(one.state).values for one in found]


def names(keys):
    return [{key.key.decode()} for key in keys]


def test_batch_is_committed_once_and_each_key_is_counted_in_metrics():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(1)
        engine = world.machines["n1"].engine
        batches = engine.commit_counts.batches
        assert await put_many(world, KEYS, W3) == [None] * len(KEYS)
        assert engine.commit_counts.batches == batches + 1
        assert await get_many(world, [*KEYS, key_of("never")]) == [*names(KEYS), set()]
        counted = world.sum_counters()
        assert (counted["node_puts"], counted["node_gets"]) == (len(KEYS), len(KEYS) + 1)

    in_world(1, cluster(3), scenario)


async def side_by_side(world, requests):
    """The results or errors of requests that n1 begins in one turn of its loop."""

    async def begun(node):
        return await asyncio.gather(*requests(node.coordinator), return_exceptions=True)

    return await world.call("n1", begun)


def single_put(coordinator, key, timeout_s=10):
    value = Value(body=key.key)
    return coordinator.put(key, value, None, W3, Conflicts.SIBLINGS, RequestScope(timeout_s))


def increment(coordinator, key):
    return coordinator.update(key, Update((AddInteger(Kind.COUNTER, 1),)), R2, W3, RequestScope(10))


@pytest.mark.parametrize(("write", "commits_max"), [(single_put, 1), (increment, 2)])
def test_requests_in_same_loop_iteration_share_a_commit(write, commits_max):
    """An update reads first, and goes on in the turn in which one of the two peers answers."""

    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(1)
        engine = world.machines["n1"].engine
        batches = engine.commit_counts.batches
        done = await side_by_side(world, lambda at: [write(at, key) for key in KEYS[:20]])
        assert [one.acks for one in done] == [3] * 20
        assert engine.commit_counts.batches <= batches + commits_max

    in_world(1, cluster(3), scenario)


def test_writes_to_same_key_in_one_batch_get_distinct_dots():
    async def scenario(world):
        await world.start_all()
        await side_by_side(world, lambda at: [single_put(at, KEYS[0]) for _ in range(2)])
        assert len(await get(world, "n2", KEYS[0], R2)) == 2

    in_world(1, cluster(3), scenario)


def test_write_expired_before_batch_starts_is_not_applied():
    async def scenario(world):
        await world.start_all()
        late, timely = await side_by_side(
            world, lambda at: [single_put(at, KEYS[0], timeout_s=0), single_put(at, KEYS[1])]
        )
        assert (type(late), late.definite, timely.acks) == (DeadlineExceeded, True, 3)
        assert not holders(world, KEYS[0])

    in_world(1, cluster(3), scenario)


def test_full_disk_accepts_delete_batched_with_other_writes():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEYS[0], "old", W3, bytes_min=1000)
        context = (await get(world, "n1", KEYS[0], R2)).context()
        disk = world.machines["n1"].disk
        disk.bytes_max = disk.held_bytes
        large = Value(body=bytes(2000))
        deleted, _ = await side_by_side(
            world,
            lambda at: [
                at.put(KEYS[0], TOMBSTONE, context, W3, Conflicts.SIBLINGS, RequestScope(10)),
                at.put(KEYS[1], large, None, W3, Conflicts.SIBLINGS, RequestScope(10)),
            ],
        )
        assert deleted.acks == 3

    in_world(1, cluster(3), scenario, excused=["failed to store a write"])


def test_crashed_replica_is_replaced_for_each_key_in_batch():
    async def scenario(world):
        await world.start_all()
        theirs = [key for key in KEYS if {"n1", "n2"} <= {*primaries(world.node("n1"), key)}]
        world.crash("n2", silent=True)
        assert await put_many(world, theirs, W3) == [None] * len(theirs)
        assert all([target for _, target in hints(world, key)] == ["n2"] for key in theirs)
        assert await get_many(world, theirs) == names(theirs)

    in_world(1, cluster(5), scenario)


def test_batch_forwards_keys_owned_by_other_primaries():
    async def scenario(world):
        await world.start_all()
        assert await put_many(world, KEYS, W3) == [None] * len(KEYS)
        assert all(holders(world, key) == {*primaries(world.node("n1"), key)} for key in KEYS)
        assert await get_many(world, KEYS) == names(KEYS)

    # A latency spike would make the request continue without that replica.
    in_world(1, replace(cluster(5), weather=LatencyProfile(spike_share=0)), scenario)


@pytest.mark.parametrize(("timeout_s", "error"), [(0.5, DeadlineExceeded), (30, QuorumError)])
def test_batch_acknowledges_no_key_without_quorum(timeout_s, error):
    async def scenario(world):
        await world.start_all()
        world.pause("n2")
        errors = await put_many(world, KEYS, W3, timeout_s=timeout_s)
        assert {(type(one), one.definite) for one in errors} == {(error, False)}

    in_world(1, cluster(3), scenario)


def test_rejected_write_does_not_fail_rest_of_batch():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEYS[1], "old", W3)
        errors = await put_many(world, [*KEYS[:3], key_of("")], W3)
        assert [one and type(one) for one in errors] == [None, TooManySiblings, None, BadRequest]
        found = await get_many(world, [*KEYS[:3], key_of("")])
        assert found[:3] == [{"k0"}, {"old"}, {"k2"}]
        assert isinstance(found[3], BadRequest)

    in_world(1, cluster(3, siblings_max=1), scenario)


@pytest.mark.parametrize("behind", ["n1", "n2", "n3"])
def test_batch_read_repairs_stale_replica(behind):
    async def scenario(world):
        await world.start_all()
        await put_many(world, KEYS, W3)
        store = world.node(behind).stores.objects
        for key in map(encode_key, KEYS[::2]):
            store.drop_unread_objects({key: state_digest(key, store.get(key))}, lambda error: None)
        await asyncio.sleep(0.1)
        assert await get_many(world, KEYS) == names(KEYS)
        await asyncio.sleep(1)
        assert all(behind in holders(world, key) for key in KEYS)

    in_world(1, cluster(3), scenario)


def test_values_over_response_limit_fail_individually(monkeypatch):
    monkeypatch.setattr(bulk, "BYTES_MAX", 5500)

    async def scenario(world):
        await world.start_all()
        await put_many(world, KEYS, W3, b"x" * 1000)
        found = await get_many(world, KEYS)
        assert found[:5] == [{"x" * 1000}] * 5
        assert {type(one) for one in found[5:]} == {ObjectTooLarge}

    in_world(1, cluster(3), scenario)

"""Expired keys are collected like tombstones, and only once every primary sees them as expired."""

import contextlib

import pytest

from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.node.calls import await_commit
from dynamo.node.stores import removal_tracker
from dynamo.node.tombstones import expired_keys
from tests.planted import expiry_bugs
from tests.unit.node.tombstone_cluster import LIVE, A, C, Cluster, key_named

VALUE = encode_value(Value(body=b"v", expires_at_ms=100))
EXPIRING = encode_siblings(EMPTY.write(A, VALUE, {C: 1}, 0))
"""A state that has superseded `LIVE`."""


async def store(cluster, state):
    for name in cluster.primaries:
        await cluster.members[name].store(cluster.key, state)


async def holders_after_a_look(cluster, now_ms, **others_ms):
    for name, member in cluster.members.items():
        member.cluster_ms = others_ms.get(name, now_ms)
    await cluster.owner.expired.scan()
    return len(cluster.holders())


async def test_idle_key_is_collected_as_soon_as_it_expires():
    cluster = Cluster()
    await store(cluster, EXPIRING)
    await cluster.settle()
    assert [await holders_after_a_look(cluster, now_ms) for now_ms in (99, 100)] == [3, 0]
    assert not cluster.owner.expired.tombstone_count


@pytest.mark.parametrize("bug", [None, expiry_bugs.collects_at_once])
async def test_expired_key_waits_for_older_values_in_flight(bug):
    with (bug or contextlib.nullcontext)():
        cluster = Cluster()
        await cluster.settle()
        await store(cluster, EXPIRING)
        await holders_after_a_look(cluster, 100)
    await store(cluster, LIVE)
    assert cluster.owner.objects.get(cluster.key) == (LIVE if bug else EXPIRING)


@pytest.mark.parametrize("bug", [None, expiry_bugs.believes_the_collector])
async def test_collection_waits_until_key_has_expired_on_every_primary(bug):
    with (bug or contextlib.nullcontext)():
        cluster = Cluster()
    await store(cluster, EXPIRING)
    await cluster.settle()
    holders = await holders_after_a_look(cluster, 10**12, **{cluster.primaries[2]: 99})
    assert holders == (0 if bug else 3)


async def test_key_moves_between_tombstone_and_expiry_lists():
    cluster = Cluster()
    owner, state, counts = cluster.owner, EMPTY, []
    deleted, lasting = Value(body=b"", deleted=True), Value(body=b"v")
    for value in (VALUE, encode_value(deleted), VALUE, encode_value(lasting)):
        state = state.write(A, value, state.version_vector(), 0)
        await owner.store(cluster.key, encode_siblings(state))
        counts.append((owner.list.entry_count, owner.list.expiring.entry_count))
    assert counts == [(0, 1), (1, 0), (0, 1), (0, 0)]


async def test_collecting_key_does_not_delay_others_in_same_tracker_slot(monkeypatch):
    monkeypatch.setattr(removal_tracker, "SLOTS", 1)
    cluster = Cluster()
    await store(cluster, EXPIRING)
    await cluster.owner.store(other := key_named(b"other"), EXPIRING)
    await cluster.settle()
    await await_commit(
        lambda done: cluster.owner.objects.collect_dead_objects([other], lambda *_: True, done)
    )
    assert await holders_after_a_look(cluster, 100) == 0


async def test_a_key_that_is_collected_before_it_is_durable_leaves_no_entry():
    node, key = Cluster().owner, key_named(b"k")
    node.objects.merge(key, EXPIRING, lambda _: None)
    await await_commit(lambda done: node.objects.collect_dead_objects([key], lambda *_: True, done))
    assert (node.objects.get(key), node.expired.tombstone_count) == (None, 0)


async def test_waiting_key_count_is_estimated_for_long_list(monkeypatch):
    monkeypatch.setattr(expired_keys, "COUNTED_ENTRIES", 300)
    cluster, states = Cluster(), [(key_named(b"%d" % n), EXPIRING) for n in range(800)]
    await await_commit(lambda done: cluster.owner.objects.merge_batch(states, done))
    await holders_after_a_look(cluster, 100)
    assert cluster.owner.expired.waiting.keys == pytest.approx(800, rel=0.15)

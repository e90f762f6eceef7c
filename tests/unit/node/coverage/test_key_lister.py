"""Listings over replicas that do not agree."""

import asyncio
import random
from dataclasses import replace

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.core.encoding.codec import decode_siblings, encode_siblings, encode_value
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, Key, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import DynamoError, Overloaded
from dynamo.node.coverage import key_lister as listings
from dynamo.node.coverage.key_lister import LOOK_AHEAD, KeyLister
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.work_budget import WorkBudget
from dynamo.rpc.messages.coverage import ListKeys
from dynamo.rpc.messages.hints import FindHints, HintsFound
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from tests.unit.core.cluster.rings import ring_in_order
from tests.unit.node.contexts import cluster_time, node_context, replica_with
from tests.unit.node.replicas import N1, N2, N3
from tests.unit.storage.samples import TOMBSTONE, A, B, CommitWaiter

R2 = ReadQuorum(n=3, r=2)
PARTITIONS = 16
MINE = Bucket(DEFAULT_BUCKET_TYPE, b"b")

LIVE = EMPTY.write(A, encode_value(Value(body=b"x", modified_at_ms=1)), {}, 0)
DEAD = LIVE.write(A, TOMBSTONE, LIVE.context(), 0)
REVIVED = DEAD.write(B, encode_value(Value(body=b"y", modified_at_ms=2)), DEAD.context(), 0)


class Three:
    """Three replicas that hold what they are given, and a listing at the first.

    Attributes:
        asked: which partitions the second was asked for.
        read: the keys that were read to settle what they are.
    """

    def __init__(self):
        self.asked = []
        self.read = []
        self._objects = {node: self._store() for node in (N1, N2, N3)}
        self._replicas = {
            node: replica_with(
                objects=objects,
                hints=HintStore(MemoryEngine(SimulatedDisk()), lambda key: 0),
                partitions=PARTITIONS,
            )
            for node, objects in self._objects.items()
        }
        view = ClusterView(N1, PARTITIONS, PropertyRegistry({}, {}))
        view.ring = ring_in_order((N1, N2, N3), PARTITIONS)
        view.reachable = {N1, N2}
        view.level = LEVEL_MAX
        self._view = view
        self.key_lister = KeyLister(
            node_context(
                clock_s=lambda: 0.0,
                replica_timeout_s=1.0,
                work_budget=WorkBudget(asyncio.get_running_loop()),
            ),
            view,
            cluster_time(),
            self.send,
            self.get,
        )

    def _store(self):
        return ObjectStore(
            MemoryEngine(SimulatedDisk()), lambda key: key[-1] % PARTITIONS, random.Random(1)
        )

    async def hold(self, name, one, other=EMPTY, bucket=b"b"):
        """Let the first replica hold one state of a key, and the second another."""
        encoded = encode_key(Key(DEFAULT_BUCKET_TYPE, bucket, name))
        for node, state in ((N1, one), (N2, other)):
            if state.entries:
                commit = CommitWaiter()
                self._objects[node].merge(encoded, encode_siblings(state), commit)
                assert await commit.error() is None

    def send(self, node, request, timeout_s, on_reply):
        if isinstance(request, FindHints):
            asyncio.get_running_loop().call_soon(on_reply, node, HintsFound([], 1000))
            return
        assert isinstance(request, ListKeys)
        if node == N2:
            self.asked.append(request.partition)
        try:
            reply = self._replicas[node].list_keys(request)
        except DynamoError as error:
            asyncio.get_running_loop().call_soon(on_reply, node, error)
        else:
            asyncio.get_running_loop().call_soon(on_reply, node, reply)

    async def get(self, key, quorum, *, timeout_s):
        assert (quorum, timeout_s) == (replace(R2, pr=2), 10.0)
        self.read.append(key.key)
        known = EMPTY
        for objects in self._objects.values():
            known = known.merge(decode_siblings(objects.get(encode_key(key)) or b""))
        return known

    def pages(self):
        return self.key_lister.list_keys(MINE, R2, Conflicts.SIBLINGS, timeout_s=10.0)

    async def keys(self):
        return sorted([name async for page in self.pages() for name in page])

    async def buckets(self):
        pages = self.key_lister.list_buckets(
            DEFAULT_BUCKET_TYPE, R2, Conflicts.SIBLINGS, timeout_s=10.0
        )
        return [name async for page in pages for name in page]


async def test_only_disputed_keys_are_read():
    three = Three()
    await three.hold(b"agreed", LIVE, LIVE)
    await three.hold(b"known to one", LIVE)
    await three.hold(b"known to the other", EMPTY, LIVE)
    await three.hold(b"gone", DEAD, DEAD)
    await three.hold(b"gone, says one", DEAD, LIVE)
    await three.hold(b"revived, says one", DEAD, REVIVED)
    assert await three.keys() == [
        b"agreed",
        b"known to one",
        b"known to the other",
        b"revived, says one",
    ]
    assert sorted(three.read) == [b"gone, says one", b"revived, says one"]


async def test_buckets_with_live_key_are_listed():
    three = Three()
    await three.hold(b"k", LIVE, LIVE, b"agreed")
    await three.hold(b"k", DEAD, DEAD, b"gone")
    await three.hold(b"k", DEAD, LIVE, b"gone, says one")
    await three.hold(b"k", LIVE, DEAD, b"gone, says the other")
    await three.hold(b"k", REVIVED, DEAD, b"revived, says one")
    assert sorted(await three.buckets()) == [b"agreed", b"revived, says one"]


async def test_bucket_is_listed_if_first_key_is_disputed_and_deleted():
    """The replica that considers it live skips ahead and never reports the live key."""
    three = Three()
    await three.hold(b"1k", LIVE, DEAD)
    await three.hold(b"2k", LIVE)
    assert await three.buckets() == [b"b"]


async def test_bucket_with_only_deleted_keys_is_not_listed_despite_stale_replicas():
    three = Three()
    await three.hold(b"1k", DEAD, LIVE)
    await three.hold(b"2k", LIVE, DEAD)
    assert await three.buckets() == []


async def test_look_ahead_is_bounded():
    three = Three()
    for number in range(PARTITIONS):
        await three.hold(bytes([number]), LIVE, LIVE)
    pages = three.pages()
    first = await anext(pages)
    asked = len(three.asked)
    assert len(first) < asked <= len(first) + LOOK_AHEAD + 1 < PARTITIONS
    assert len(first) + len([name async for page in pages for name in page]) == PARTITIONS


async def test_concurrent_listings_are_limited(monkeypatch):
    monkeypatch.setattr(listings, "LISTINGS_MAX", 1)
    three = Three()
    await three.hold(b"k", LIVE, LIVE)
    at_work = three.key_lister.list_keys(MINE, R2, Conflicts.SIBLINGS, timeout_s=10.0)
    await anext(at_work)
    with pytest.raises(Overloaded):
        await three.keys()
    assert [page async for page in at_work] == []
    assert await three.keys() == [b"k"]


def _written_at(time_ms, *, deleted=False):
    return encode_value(Value(body=b"", modified_at_ms=time_ms, deleted=deleted))


async def test_copy_with_value_and_tombstone_is_resolved_by_timestamp():
    """By itself each shows the opposite of what both together show."""
    value = EMPTY.write(A, _written_at(5), {}, 0)
    tombstone = EMPTY.write(B, _written_at(8, deleted=True), {}, 0)
    behind = tombstone.write(B, _written_at(3, deleted=True), tombstone.context(), 0)
    three = Three()
    await three.hold(b"shown, by a clock that is behind", value.merge(tombstone), behind)
    value = EMPTY.write(A, _written_at(10), {}, 0)
    behind = value.write(A, _written_at(4), value.context(), 0)
    await three.hold(b"gone, by a clock that is behind", value.merge(tombstone), behind)
    for conflicts in (Conflicts.LATEST, Conflicts.LAST_WRITE_WINS):
        pages = three.key_lister.list_keys(MINE, R2, conflicts, timeout_s=10.0)
        assert [name async for page in pages for name in page] == [
            b"shown, by a clock that is behind"
        ]
        names = three.key_lister.list_buckets(DEFAULT_BUCKET_TYPE, R2, conflicts, timeout_s=10.0)
        assert [name async for page in names for name in page] == [b"b"]

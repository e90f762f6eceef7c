"""Changing the `n_val` of a bucket with data never makes a strict read miss a write."""

import asyncio
import contextlib
import itertools
from dataclasses import replace
from functools import partial

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, Key, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import DynamoError, QuorumError
from dynamo.node.calls import await_commit
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import BUCKET, get, key_of, put, seen_in
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]

KEYS = [f"k{number}" for number in range(24)]
B = Bucket(DEFAULT_BUCKET_TYPE, BUCKET)


def majority(world, at):
    """The bucket's `n_val` as a node knows it, and a majority of that number."""
    n = world.node(at).properties.properties_of(B).n_val
    return n, n // 2 + 1


class Writers:
    """One writer per key that increments its value, and readers that check acknowledged values."""

    def __init__(self, world):
        self.world = world
        self.acknowledged = dict.fromkeys(KEYS, 0)
        self.reads = 0
        self.failed = []

    async def write(self, key, ended):
        rng, context, number = self.world.rng(f"write/{key}"), None, 0
        while not ended.is_set():
            await asyncio.sleep(rng.uniform(0.05, 0.4))
            at = rng.choice(self.world.names)
            n, w = majority(self.world, at)
            number += 1
            quorum = WriteQuorum(n=n, w=w, sloppy=False)
            try:
                written = await put(
                    self.world,
                    at,
                    key_of(key),
                    str(number),
                    quorum,
                    context=context,
                    timeout_s=5,
                    return_state=True,
                )
            except DynamoError as error:
                self.failed.append(error)
                continue
            context = seen_in(written.state).context
            self.acknowledged[key] = number

    async def read(self, name, ended):
        rng = self.world.rng(f"read/{name}")
        while not ended.is_set():
            await asyncio.sleep(rng.uniform(0.005, 0.03))
            key, at = rng.choice(KEYS), rng.choice(self.world.names)
            n, r = majority(self.world, at)
            least = self.acknowledged[key]
            try:
                quorum = ReadQuorum(n=n, r=r, sloppy=False)
                state = await get(self.world, at, key_of(key), quorum, timeout_s=5)
            except DynamoError as error:
                self.failed.append(error)
                continue
            found = max(map(int, seen_in(state).values), default=0)
            assert found >= least, f"{key} at {at}: {found} after {least}, n={n}"
            self.reads += 1


@pytest.mark.parametrize("sizes", [(3, 5), (5, 3), (1, 4, 2)])
@pytest.mark.slow
def test_n_val_change_does_not_hide_writes(sizes):
    async def scenario(world):
        await world.start_all()
        writers, ended = Writers(world), asyncio.Event()

        async def resize(n):
            at = world.names[n % len(world.names)]
            await world.call(at, lambda node: node.bucket_properties.change(B, {"n_val": n}))
            await world.wait_until_healthy()

        await resize(sizes[0])
        async with asyncio.TaskGroup() as group:
            for key in KEYS:
                group.create_task(writers.write(key, ended))
            for name in range(4):
                group.create_task(writers.read(name, ended))
            await asyncio.sleep(2)
            for n in sizes[1:]:
                await resize(n)
            await asyncio.sleep(1)
            ended.set()
        assert not writers.failed
        assert writers.reads > 500

    in_world(1, WorldOptions(nodes=6), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("by", ["the type", "the settings"])
def test_raising_n_val_without_majority_does_not_hide_writes(by):
    async def scenario(world):
        world.cluster = replace(world.cluster, bucket_defaults={"n_val": 1})
        await world.start_all()
        keys = [key_of(name) for name in KEYS]
        for key in keys:
            await put(world, "n1", key, "v", WriteQuorum(n=1, w=1))
        for name in world.names[3 if by == "the type" else 0 :]:
            world.crash(name)
        if by == "the type":
            whole = Bucket(DEFAULT_BUCKET_TYPE, b"")
            await world.call("n1", lambda node: node.bucket_properties.change(whole, {"n_val": 3}))
        else:
            world.cluster = replace(world.cluster, bucket_defaults={"n_val": 3})
            await asyncio.gather(*map(world.start, world.names[:3]))
        await until(lambda: world.node("n1").view.reachable == {"n1", "n2", "n3"}, within_s=10)
        for key in keys:
            await put(world, "n1", key, "w", WriteQuorum(n=3, w=2))
            with contextlib.suppress(QuorumError):
                state = await get(world, "n1", key, ReadQuorum(n=3, r=2, sloppy=False))
                assert "v" in seen_in(state).values
        await world.start_all()
        await until(lambda: all(len(holders(world, key)) == 3 for key in keys), within_s=60)
        for key in keys:
            assert "v" in seen_in(await get(world, "n6", key, ReadQuorum(n=3, r=1))).values

    in_world(1, WorldOptions(nodes=6), scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("old_n", "new_n"), [(3, 4), (4, 3), (3, 5), (5, 3)])
def test_strict_majorities_tolerate_one_failure_while_n_val_changes(old_n, new_n):
    async def scenario(world):
        await world.start_all()
        await world.wait_until_healthy()
        world.crash("n5")  # prevents the move from finishing
        await world.call("n1", lambda node: node.bucket_properties.change(B, {"n_val": new_n}))
        await asyncio.sleep(5)
        n, count = majority(world, "n1")
        for key in map(key_of, KEYS):
            await put(world, "n1", key, "v", WriteQuorum(n=n, w=count, sloppy=False))
            state = await get(world, "n2", key, ReadQuorum(n=n, r=count, sloppy=False))
            assert seen_in(state).values == {"v"}

    cluster = ClusterConfig(bucket_defaults={"n_val": old_n})
    in_world(1, WorldOptions(nodes=5, cluster=cluster), scenario)


def test_status_is_unsettled_after_n_val_change_until_rebalance_completes():
    async def change(node):
        assert (await node.rebalancing.plans.status()).is_settled
        await node.bucket_properties.change(Bucket(b"default", b"b"), {"n_val": 4})
        return await node.rebalancing.plans.status()

    async def scenario(world):
        await world.start_all()
        await world.wait_until_healthy()
        status = await world.call("n2", change)
        assert not status.moves
        assert not status.is_settled
        await world.wait_until_healthy()
        assert (await world.call("n2", lambda node: node.rebalancing.plans.status())).is_settled

    in_world(1, WorldOptions(nodes=4), scenario)


@pytest.mark.slow
def test_listing_is_complete_across_two_n_val_changes():
    async def scenario(world):
        async def resize(n):
            await world.call("n2", lambda node: node.bucket_properties.change(B, {"n_val": n}))
            await world.wait_until_healthy()

        async def listed(node):
            pages = node.key_lister.list_keys(
                B, ReadQuorum(n=5, r=1), Conflicts.SIBLINGS, timeout_s=600
            )
            first = await anext(pages)
            await resize(4)
            await resize(1)
            await until(lambda: all(len(holders(world, key_of(k))) == 1 for k in KEYS), within_s=60)
            return first + [key async for page in pages for key in page]

        await world.start_all()
        await resize(5)
        for key in KEYS:
            await put(world, "n1", key_of(key), "v", WriteQuorum(n=5, w=5))
        assert sorted(map(bytes.decode, await world.call("n1", listed))) == sorted(KEYS)

    in_world(1, WorldOptions(nodes=5), scenario)


@pytest.mark.slow
@pytest.mark.parametrize("what", ["keys", "buckets"])
def test_listing_rechecks_deleted_keys_on_new_replicas_after_n_val_changes(what):
    names = [name.encode() for name in KEYS]
    keys = [Key(b"t", BUCKET if what == "keys" else name, name) for name in names]
    value, tombstone = (encode_value(Value(body=b"", deleted=gone)) for gone in (False, True))
    old = EMPTY.write(b"actor--a", value, {}, 0)
    deleted = old.write(b"actor--a", tombstone, old.version_vector(), 0)
    concurrent = old.write(b"actor--b", value, old.version_vector(), 0)

    async def scenario(world):
        async def resize(n):
            whole_type, changes = Bucket(b"t", b""), {"n_val": n}
            await world.call("n2", lambda node: node.bucket_properties.change(whole_type, changes))
            await world.wait_until_healthy()

        async def store(at, key, state):
            merge = partial(
                world.node(at).stores.objects.merge, encode_key(key), encode_siblings(state)
            )
            await world.call(at, lambda _: await_commit(merge))

        async def listed(node):
            of = Bucket(b"t", BUCKET) if what == "keys" else b"t"
            quorum = ReadQuorum(n=5, r=2)
            pages = getattr(node.key_lister, f"list_{what}")(
                of, quorum, Conflicts.SIBLINGS, timeout_s=600
            )
            first = await anext(pages)
            await resize(4)
            await resize(2)
            await until(lambda: all(len(holders(world, key)) == 2 for key in keys), within_s=60)
            for key in keys:
                for at, state in zip(primaries(node, key, 2), (deleted, concurrent), strict=True):
                    await store(at, key, state)
            return first + [name async for page in pages for name in page]

        await world.start_all()
        for key, at in itertools.product(keys, world.names):
            await store(at, key, old)
        assert sorted(await world.call("n1", listed)) == sorted(names)

    cluster = ClusterConfig(bucket_types={"t": {"n_val": 5}})
    in_world(1, WorldOptions(nodes=5, cluster=cluster), scenario)


def test_buckets_with_fewer_replicas_than_their_type_are_listed_through_any_node():
    async def listed(node):
        quorum = ReadQuorum(n=3, r=1)
        pages = node.key_lister.list_buckets(
            DEFAULT_BUCKET_TYPE, quorum, Conflicts.SIBLINGS, timeout_s=60
        )
        return [name async for page in pages for name in page]

    async def scenario(world):
        await world.start_all()
        await world.call("n2", lambda node: node.bucket_properties.change(B, {"n_val": 1}))
        await world.wait_until_healthy()
        await put(world, "n1", key_of("k"), "v", WriteQuorum(n=1, w=1))
        assert [await world.call(at, listed) for at in world.names] == [[BUCKET]] * 3

    in_world(1, WorldOptions(nodes=3), scenario)

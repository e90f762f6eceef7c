"""Partitions are streamed in disk pages, and old copies are dropped using the index."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Bucket, encode_key
from dynamo.errors import PeerLost
from dynamo.node import pacing
from dynamo.node.calls import await_commit
from dynamo.node.part import IncomingCall as Sender
from dynamo.node.streaming import orphans, range_streamer
from dynamo.rpc.messages.anti_entropy import ReadDigests, ReadPartitionDigest, ReadRange, ReadStates
from dynamo.storage.records import partition_prefix
from dynamo.storage.tables import Table
from tests.simulation.support.asking import key_of
from tests.simulation.support.copies import (
    convergence_problems,
    holders,
    misplaced_copies,
    wrong_trees,
)
from tests.simulation.support.scenario import in_world
from tests.simulation.support.streams import (
    KEYS,
    V,
    count_requests,
    filled,
    grown,
    held_by,
    hold,
)
from tests.unit.storage.samples import A, B, state

pytestmark = [pytest.mark.simulation, pytest.mark.core]

TWO_PARTITIONS = WorldOptions(
    partitions=2, settings=replace(WorldOptions().settings, anti_entropy=False)
)


@pytest.fixture
def asked(monkeypatch):
    return count_requests(monkeypatch)


async def all_in_place(world, keys=KEYS):
    await until(lambda: not misplaced_copies(world, keys), within_s=60, every_s=12)
    assert not convergence_problems(world, keys)
    assert not wrong_trees(world, keys)
    assert all(len(holders(world, key)) == 3 for key in keys)


def copied(world):
    return world.node("n4").statistics.read()["move_keys_copied_total"]


@pytest.mark.slow
def test_new_replica_receives_each_key_once_without_per_key_requests(asked):
    async def scenario(world):
        await filled(world)
        await grown(world)
        assert copied(world) == len(held_by(world, "n4")) > 300
        assert 0 < asked[ReadRange] < copied(world) / 50
        await all_in_place(world)
        assert not asked[ReadStates]
        assert not asked[ReadDigests]

    in_world(1, TWO_PARTITIONS, scenario)


@pytest.mark.slow
def test_stream_resumes_after_crash(asked):
    async def scenario(world):
        await filled(world)
        await world.start(world.add_machine())
        await until(lambda: copied(world) >= 64, within_s=10, every_s=0.0005)
        world.crash("n4")
        before = len(held_by(world, "n4"))
        asked.clear()
        await world.start_all()
        lacking = len(held_by(world, "n4")) - before
        assert 50 < lacking <= copied(world) < lacking + 10
        assert not asked[ReadStates]

    in_world(1, TWO_PARTITIONS, scenario)


def test_stream_completes_on_link_too_slow_for_large_pages(asked, monkeypatch):
    def too_slow(request):
        if type(request) is ReadRange and request.bytes_max > range_streamer.PAGE_BYTES_MIN:
            asked[PeerLost] += 1
            raise PeerLost("no answer in time")
        return request

    async def scenario(world):
        await world.start_all()
        await hold(world, world.names, KEYS[:40], state(A, bytes(20_000)))
        await grown(world)
        assert asked[PeerLost]
        assert not convergence_problems(world, KEYS[:40])

    asked.change = too_slow
    monkeypatch.setattr(pacing, "RATE_START", pacing.RATE_MAX)
    in_world(1, TWO_PARTITIONS, scenario)


def test_rebalance_transfers_large_values_despite_corrupt_source():
    large, keys = KEYS[:6], [*KEYS[:20], *(key_of(f"{'k' * 600}{n}") for n in range(100))]

    async def scenario(world):
        await filled(world, keys)
        await hold(world, world.names, large, state(B, bytes(range_streamer.PAGE_BYTES_MAX)))
        for first, name in enumerate(world.names):
            for storage_key, _ in held_by(world, name)[first::20]:
                world.machines[name].disk.corrupt(Table.OBJECTS, storage_key, world.rng("rot"))
        await grown(world)
        ring, objects = world.node("n4").ring, world.node("n4").stores.objects
        for key in map(encode_key, keys):
            is_primary = "n4" in ring.placement.replicas[ring.partition_of(key)]
            assert (objects.get(key) is not None) == is_primary

    in_world(1, TWO_PARTITIONS, scenario)


def test_orphan_written_during_page_confirmation_is_not_lost(monkeypatch):
    confirmed_by, late = orphans.OrphanCleaner._confirmed_by, state(B, b"late")
    has_root = orphans.OrphanCleaner._has_root
    written = set()

    async def differs_at_n3(it, node, *arguments):
        return node != "n3" and await has_root(it, node, *arguments)

    async def with_a_late_hint(it, node, digests):
        confirmed = await confirmed_by(it, node, digests)
        if len(written) < 3:  # two are durable at the drop, and the last is not yet
            key, stored = next(key for key in digests if key not in written), asyncio.Event()
            written.add(key)
            it._objects.merge(key, late, lambda _error: stored.set())
            if len(written) < 3:
                await stored.wait()
        return confirmed

    async def scenario(world):
        await filled(world, KEYS[:40])
        await grown(world)
        await all_in_place(world, KEYS[:40])
        assert written
        assert all(b"late" in world.node("n4").stores.objects.get(key) for key in written)

    monkeypatch.setattr(orphans.OrphanCleaner, "_has_root", differs_at_n3)
    monkeypatch.setattr(orphans.OrphanCleaner, "_confirmed_by", with_a_late_hint)
    in_world(1, TWO_PARTITIONS, scenario)


def test_stream_skips_bucket_that_node_does_not_replicate():
    lone, later = ([key._replace(bucket=name) for key in KEYS[:20]] for name in (b"a", b"c"))

    async def scenario(world):
        await world.start_all()
        bucket = Bucket(b"default", b"a")
        await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": 1}))
        await world.wait_until_healthy()
        owner, other, _ = world.node("n1").ring.placement.replicas[0]
        await hold(world, [owner], lone, state(A, bytes(range_streamer.PAGE_BYTES_MAX)))
        await hold(world, [owner], later)
        [part] = [
            p
            for p in world.node(other).rebalancing.parts
            if type(p) is range_streamer.RangeStreamer
        ]
        whole = range_streamer.StorageKeyRange(partition_prefix(0), partition_prefix(1))
        fetched, rest = await world.call(other, lambda _: part.fetch_page(owner, whole))
        assert not fetched
        fetched, rest = await world.call(other, lambda _: part.fetch_page(owner, rest))
        assert (fetched, rest) == (len(held_by(world, other)), None)
        assert fetched

    in_world(1, TWO_PARTITIONS, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("pages_before", [0, 1])
def test_orphan_written_during_range_drop_is_not_lost(monkeypatch, pages_before):
    step, written = ("_is_confirmed", "_dropped")[pages_before], []
    right = getattr(orphans.OrphanCleaner, step)

    async def with_a_late_hint(it, partition, *others):
        result = await right(it, partition, *others)
        if not written:
            written.append(
                key := it._objects.key_at_storage_key(
                    it._objects.storage_keys(partition, b"", 999)[-1]
                )
            )
            await await_commit(
                lambda on_commit: it._objects.merge(key, state(B, b"late"), on_commit)
            )
        return result

    async def scenario(world):
        await filled(world)
        await grown(world)
        await all_in_place(world)
        assert b"late" in world.node("n4").stores.objects.get(written[0])

    monkeypatch.setattr(orphans.OrphanCleaner, step, with_a_late_hint)
    in_world(1, TWO_PARTITIONS, scenario)


@pytest.mark.slow
def test_partition_digest_is_withheld_if_pending_commit_fails():
    async def write_and_ask(node):
        node.stores.objects.merge(key := encode_key(KEYS[0]), V, lambda _error: None)
        answer = asyncio.get_running_loop().create_future()
        request = ReadPartitionDigest(node.ring.partition_of(key))
        node.maintenance.orphans.handlers()[ReadPartitionDigest](
            request, Sender("n2", 0, answer.set_result)
        )
        return (await answer).digests

    async def scenario(world):
        await world.start_all()
        for name, is_full in ("n1", False), ("n2", True):
            world.machines[name].disk.full = is_full
            assert bool(await world.call(name, write_and_ask)) != is_full

    in_world(1, TWO_PARTITIONS, scenario)

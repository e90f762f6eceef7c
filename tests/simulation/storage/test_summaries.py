"""Summaries spare scans and background work from reading large values, and change no result."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket
from dynamo.core.queries.query import term_query
from dynamo.core.queries.rows import key_name_in_row
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from dynamo.node.anti_entropy import anti_entropy
from dynamo.node.requests.scope import RequestScope
from dynamo.node.tombstones import collector
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.memory_engine import CommitFault
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tables import Table
from tests.simulation.support.asking import key_of
from tests.simulation.support.restoring import restore_dump, take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

BUCKET = Bucket(*key_of("k")[:2])
NAMES = ["k1", "k2", "k3", "k" * 600]
COLOURS = ["red", "blue"]
LARGE_BYTES = LARGE_STATE_BYTES_MIN + 1  # too large to be compressed
FAILED_COMMIT_LOGS = ["failed to store a write", "failed to delete a delivered hint"]
WARM = WorldOptions(nodes=3, partitions=8)
COLD = replace(WARM, read_s=(0.001, 0.001))

warm_and_cold = pytest.mark.parametrize("options", [WARM, COLD], ids=["warm", "cold"])


async def put(world, name, colour="red", size_bytes=LARGE_BYTES, at="n1", **options):
    def request(api):
        indexes = (("colour_bin", colour),)
        value = Value(body=bytes(size_bytes), indexes=indexes, modified_at_ms=api.wall_ms())
        return api.objects.put(
            key_of(name), value, None, RequestOptions(**options), RequestScope(5)
        )

    await world.ask(at, request)


async def results_of_reads(api):
    """What each scan should return, according to a read of each key from all replicas."""
    live = []
    by_colour = {colour: set() for colour in COLOURS}
    for name in NAMES:
        view = await api.objects.get(key_of(name), RequestOptions(r=3), RequestScope(5))
        if view.exists:
            live.append(name.encode())
        for _, value in view.values:
            if not value.deleted:
                by_colour[dict(value.indexes)["colour_bin"]].add(name.encode())
    buckets = [BUCKET[1]] if live else []
    return {"keys": live, "prefix": live, "count": len(live), "buckets": buckets, **by_colour}


async def results_of_scans(api):
    async def rows_of(pages):
        return sorted([row async for page in pages for row in page])

    results = {
        "keys": await rows_of(api.buckets.list_keys(BUCKET, 5)),
        "prefix": await rows_of(api.buckets.list_keys(BUCKET, 5, prefix=b"k")),
        "count": await api.buckets.count_keys(BUCKET, 5),
        "buckets": await rows_of(api.buckets.list_buckets(BUCKET[0], 5)),
    }
    for colour in COLOURS:
        query = term_query(BUCKET, b"colour_bin", colour.encode(), colour.encode())
        rows = await rows_of(api.queries.find_rows(BUCKET, query, 5))
        results[colour] = {key_name_in_row(query.field, row) for row in rows}
    return results


def summary_rows(machine):
    return dict(machine.disk.scan(Table.META, b"large:", b"large;", 100))


class History:
    """Random changes to a few keys, and to their summaries."""

    def __init__(self, world):
        self._world = world
        self._rng = world.rng("history")
        self._dump = None
        self._past_rows = {}

    async def change_a_key(self):
        world = self._world
        rng = self._rng
        at = rng.choice(world.names)
        name = rng.choice(NAMES)
        key = key_of(name)
        ttl_s = rng.choice([0, 0, 1, 3])
        scope = RequestScope(5)
        if rng.random() < 0.2:
            world.machines[rng.choice(world.names)].engine.fail_next_commit(CommitFault.FULL)
        match rng.choice(["put", "put", "put", "delete", "touch", "backup"]):
            case "put":
                size_bytes = rng.choice([1, 5000, LARGE_BYTES, LARGE_BYTES])
                await put(world, name, rng.choice(COLOURS), size_bytes, at, ttl_s=ttl_s)
            case "delete":
                await world.ask(
                    at, lambda api: api.objects.delete(key, None, RequestOptions(), scope)
                )
            case "touch":
                options = RequestOptions(ttl_s=ttl_s)
                await world.ask(at, lambda api: api.objects.touch(key, options, scope))
            case "backup" if self._dump is None or rng.random() < 0.3:
                self._dump = await take_dump(world)
            case "backup":
                await restore_dump(world, self._dump, at, undelete=rng.random() < 0.7)

    def spoil_summaries(self):
        fault = self._rng.choice(["none", "missing", "outdated", "damaged"])
        for machine in self._world.machines.values():
            for row_key, record in summary_rows(machine).items():
                oldest = self._past_rows.setdefault(row_key, record)
                if fault == "missing":
                    machine.disk.apply(DeleteRow(Table.META, row_key))
                elif fault == "outdated":
                    machine.disk.apply(PutRow(Table.META, row_key, oldest))
                elif fault == "damaged":
                    machine.disk.corrupt(Table.META, row_key, self._rng)


@pytest.mark.parametrize("seed", range(16))
def test_listings_counts_and_queries_agree_with_reads(seed):
    async def scenario(world):
        await world.start_all()
        properties = {"allow_mult": seed % 2 == 0}
        await world.ask("n1", lambda api: api.buckets.change_properties(BUCKET, properties))
        await asyncio.sleep(2)
        history = History(world)
        compared = 0
        for _ in range(30):
            with suppress(DynamoError):
                await history.change_a_key()
            await world.ask("n1", results_of_reads)  # repairs the replicas whose commits failed
            await asyncio.sleep(0.5)
            expected = await world.ask("n1", results_of_reads)
            with_summaries = await world.ask("n2", results_of_scans)
            history.spoil_summaries()
            without_summaries = await world.ask("n3", results_of_scans)
            if await world.ask("n1", results_of_reads) == expected:  # nothing expired meanwhile
                assert with_summaries == expected
                assert without_summaries == expected
                compared += 1
        assert compared >= 15

    in_world(seed, WARM, scenario, excused=FAILED_COMMIT_LOGS)


@warm_and_cold
def test_scans_read_large_values_only_until_missing_summaries_are_rebuilt(options):
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        for name in NAMES:
            await put(world, name, w=3)
        await put(world, "k2", size_bytes=1, w=3)
        expected = await world.ask("n1", results_of_reads)
        for machine in world.machines.values():
            machine.engine.cache.evict_all()
        assert await world.ask("n1", results_of_scans) == expected
        assert not world.stalls.broken_rules(include_large_reads=True)

        for machine in world.machines.values():
            for row_key in summary_rows(machine):
                machine.disk.apply(DeleteRow(Table.META, row_key))
        assert await world.ask("n1", results_of_scans) == expected
        assert "large reads" in str(world.stalls.broken_rules(include_large_reads=True))

        await asyncio.sleep(1)
        world.stalls.clear()
        assert await world.ask("n1", results_of_scans) == expected
        assert not world.stalls.broken_rules(include_large_reads=True)

    in_world(1, options, scenario)


@warm_and_cold
def test_expired_values_are_collected_unread_in_batches_limited_by_size(options, monkeypatch):
    batch_sizes = []
    collect = ObjectStore.collect_dead_objects

    def record_batch(store, keys, *arguments):
        batch_sizes.append(len(keys))
        return collect(store, keys, *arguments)

    monkeypatch.setattr(ObjectStore, "collect_dead_objects", record_batch)
    monkeypatch.setattr(collector, "BYTES_AT_ONCE", 2 * LARGE_BYTES)

    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        for number in range(30):
            await put(world, f"k{number}", w=3, ttl_s=5)
        disks = [machine.disk for machine in world.machines.values()]
        await until(lambda: not any(disk.count(Table.OBJECTS) for disk in disks), within_s=600)
        assert not world.stalls.broken_rules(include_large_reads=True)
        assert max(batch_sizes) <= 3
        for machine in world.machines.values():
            assert not summary_rows(machine)
            assert machine.disk.count(Table.TERMS) == 0
            assert not machine.node.stores.objects.large.exist

    in_world(1, options, scenario)


@warm_and_cold
@pytest.mark.parametrize("restarts", [False, True])
def test_large_hints_are_delivered_without_blocking_the_event_loop(options, restarts):
    async def scenario(world):
        await world.start_all()
        await world.stop("n3")
        await asyncio.sleep(5)
        for name, size_bytes in zip(NAMES, [LARGE_BYTES, 1, 2**21, LARGE_BYTES], strict=True):
            await put(world, name, size_bytes=size_bytes)
        await until(lambda: world.node("n1").stores.hints.hint_count == len(NAMES), within_s=30)
        if restarts:
            await world.stop("n1")
        await world.start_all()
        await until(lambda: world.node("n1").stores.hints.is_empty, within_s=60)
        assert world.machines["n3"].disk.count(Table.OBJECTS) == len(NAMES)
        assert not world.node("n1").stores.hints.large.rows
        assert not world.stalls.broken_rules(include_large_reads=True)

    settings = replace(options.settings, anti_entropy=False, hints_bytes_max=2**24)
    in_world(1, replace(options, settings=settings), scenario)


def test_anti_entropy_sends_one_large_object_at_a_time(monkeypatch):
    senders = []
    concurrent_counts = []
    send_state = anti_entropy.send_state

    async def record_send(send, *arguments):
        senders.append(send)
        concurrent_counts.append(senders.count(send))
        try:
            await send_state(send, *arguments)
        finally:
            senders.remove(send)

    monkeypatch.setattr(anti_entropy, "send_state", record_send)
    # Otherwise the returning node would fetch the objects before its peers send them.
    monkeypatch.setattr(anti_entropy.AntiEntropy, "_pull", lambda *_: asyncio.sleep(0))

    async def scenario(world):
        await world.start_all()
        await world.stop("n3")
        for number in range(30):
            await put(world, f"k{number}")
        await world.start_all()
        await until(lambda: world.machines["n3"].disk.count(Table.OBJECTS) == 30, within_s=120)
        assert max(concurrent_counts) == 1

    in_world(1, replace(WARM, settings=replace(WARM.settings, hinted_handoff=False)), scenario)

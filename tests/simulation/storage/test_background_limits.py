"""Background work handles one large object at a time, however many there are."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import encode_key
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.errors import PeerLost, StaleEpoch
from dynamo.node.anti_entropy import anti_entropy
from dynamo.node.calls import DONE, await_commit
from dynamo.node.part import IncomingCall
from dynamo.node.peers import split_puts
from dynamo.node.peers.cold_reads import handle_when_fetched
from dynamo.node.peers.put_batches import split_batch_reply
from dynamo.node.repair.scrubber import Scrubber
from dynamo.node.replica.batches import BatchRequestHandler
from dynamo.node.streaming.range_streamer import RangeStreamer
from dynamo.node.streaming.state_puller import StatePuller
from dynamo.rpc.messages.base import ANY_EPOCH
from dynamo.rpc.messages.replicas import ReplicaPuts
from dynamo.storage import pages
from dynamo.storage.engine import DeleteRow
from dynamo.storage.ranges import drop_page_of_objects, range_with_prefix
from dynamo.storage.records import partition_prefix
from dynamo.storage.tables import Table
from tests.simulation.regions.globe import cart, on_globe, options_of
from tests.simulation.support.asking import key_of
from tests.simulation.support.scenario import in_world
from tests.unit.storage.samples import A, B, state

pytestmark = pytest.mark.simulation

KEYS = [encode_key(key_of(f"k{number}")) for number in range(20)]
LARGE_BYTES = LARGE_STATE_BYTES_MIN + 1  # too large to be compressed
LARGE = state(A, bytes(LARGE_BYTES))
SMALL = state(B, b"small")
QUIET = replace(
    WorldOptions().settings, anti_entropy=False, hinted_handoff=False, hints_bytes_max=2**26
)
WARM = WorldOptions(nodes=3, partitions=8, settings=QUIET)
COLD = replace(WARM, read_s=(0.001, 0.001))

warm_and_cold = pytest.mark.parametrize("options", [WARM, COLD], ids=["warm", "cold"])


async def store(world, name, encoded):
    """Give one node a state of every key."""
    objects = world.node(name).stores.objects
    for key in KEYS:
        await world.call(
            name, lambda _, key=key: await_commit(partial(objects.merge, key, encoded))
        )


def part_of(world, name, kind):
    return next(part for part in world.node(name)._parts if type(part) is kind)


async def exchange(world):
    """Run one anti-entropy exchange from n1 with n2."""
    part = part_of(world, "n1", anti_entropy.AntiEntropy)
    part._switches = replace(part._switches, anti_entropy=True)
    part._is_serving = lambda: False  # so that it starts no exchanges by itself
    await world.call("n1", lambda _: part.compare_and_repair("n2"))


class LargeReads:
    """Records the most large records that an engine has read in one event loop iteration."""

    def __init__(self, engine):
        self.most = 0
        self._count = 0
        get = engine.get
        scan = engine.scan
        engine.get = lambda *arguments: self._note(get(*arguments))
        engine.scan = lambda *arguments: [(key, self._note(row)) for key, row in scan(*arguments)]

    def _note(self, record):
        if record and len(record) >= LARGE_STATE_BYTES_MIN:
            if not self._count:
                asyncio.get_running_loop().call_soon(self._reset)
            self._count += 1
            self.most = max(self.most, self._count)
        return record

    def _reset(self):
        self._count = 0


def record_concurrency(monkeypatch, *functions):
    """Returns a list that gets the number of running calls whenever one of the functions starts."""
    running = []
    counts = []

    def recorded(function):
        async def run(*arguments, **options):
            running.append(function)
            counts.append(len(running))
            try:
                return await function(*arguments, **options)
            finally:
                running.pop()

        return run

    for owner, name in functions:
        monkeypatch.setattr(owner, name, recorded(getattr(owner, name)))
    return counts


@warm_and_cold
def test_anti_entropy_transfers_one_large_state_at_a_time(options, monkeypatch):
    transfers = record_concurrency(
        monkeypatch, (StatePuller, "pull_large"), (anti_entropy, "send_state")
    )
    pulls = record_concurrency(monkeypatch, (StatePuller, "pull"))

    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        await store(world, "n1", SMALL)
        await store(world, "n2", LARGE)
        world.stalls.clear()
        await exchange(world)
        assert transfers == [1] * 2 * len(KEYS)
        assert max(pulls) > 1  # small states would not have waited
        assert not world.stalls.broken_rules(include_large_reads=True)
        for key in KEYS:
            assert world.node("n1").stores.objects.get(key) == world.node("n2").stores.objects.get(
                key
            )

    in_world(1, options, scenario)


def test_waiting_transfers_fail_as_soon_as_one_loses_the_peer(monkeypatch):
    attempts = []

    async def time_out(_puller, _peer, key, _pace):
        attempts.append(key)
        await asyncio.sleep(1)
        raise PeerLost("no reply")

    monkeypatch.setattr(StatePuller, "pull_large", time_out)

    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        await store(world, "n1", SMALL)
        await store(world, "n2", LARGE)
        await exchange(world)
        assert len(attempts) == 1

    in_world(1, WARM, scenario)


def test_pulled_page_is_merged_into_at_most_one_large_object():
    async def scenario(world):
        await world.start_all()
        await store(world, "n1", LARGE)
        await store(world, "n2", SMALL)
        reads = LargeReads(world.machines["n1"].engine)
        puller = part_of(world, "n1", StatePuller)
        assert await world.call("n1", lambda _: puller.pull("n2", KEYS)) == len(KEYS)
        assert reads.most == 1

    in_world(1, WARM, scenario)


def delete_rows(disk, table, start=b"", stop=None):
    for storage_key, _ in disk.scan(table, start, stop, 1000):
        disk.apply(DeleteRow(table, storage_key))


def test_scrubber_reads_one_large_object_per_step_if_summaries_are_missing():
    async def scenario(world):
        await world.start_all()
        await store(world, "n1", LARGE)
        await world.stop("n1")
        delete_rows(world.machines["n1"].disk, Table.META, b"large:", b"large;")
        await world.start_all()
        reads = LargeReads(world.machines["n1"].engine)
        scrubber = part_of(world, "n1", Scrubber)
        for partition in range(WARM.partitions):
            await world.call("n1", lambda _, at=partition: scrubber.scrub_partition(at))
        assert reads.most == 1

    in_world(1, WARM, scenario)


def test_dropping_a_range_leaves_unindexed_large_objects_to_the_scrubber():
    async def drop_all(node):
        stores = node.stores
        for partition in range(WARM.partitions):
            whole = range_with_prefix(partition_prefix(partition))
            drop_page_of_objects(stores.objects, stores.trees, whole, lambda _error: None)

    async def scenario(world):
        await world.start_all()
        await store(world, "n1", LARGE)
        machine = world.machines["n1"]
        delete_rows(machine.disk, Table.TREES)
        reads = LargeReads(machine.engine)
        await world.call("n1", drop_all)
        assert reads.most == 0
        assert machine.disk.count(Table.OBJECTS) == len(KEYS)
        await until(lambda: machine.disk.count(Table.TREES) == len(KEYS), within_s=30)

    in_world(1, WARM, scenario)


@warm_and_cold
@pytest.mark.parametrize("table", [Table.HINT_ORDER, Table.HINTS])
def test_damaged_hints_are_repaired_in_steps_limited_by_size(options, table):
    async def store_hints(node):
        encoded = state(A, bytes(pages.PAGE_BYTES_MAX // 4))
        for key in KEYS:
            await await_commit(partial(node.stores.hints.merge, "n2", key, encoded, 2**42))

    async def scenario(world):
        await world.start_all()
        await world.call("n1", store_hints)
        machine = world.machines["n1"]
        hints = machine.node.stores.hints
        rows = hints.rows("n2", 0, 100)
        rng = world.rng("damage")
        for storage_key, _ in machine.disk.scan(table, b"", None, 100):
            machine.disk.corrupt(table, storage_key, rng)

        async def find_damage(_node):
            hints.rows("n2", 0, 100)
            for key in KEYS:
                hints.get("n2", key)
            machine.engine.cache.evict_all()
            return LargeReads(machine.engine)

        reads = await world.call("n1", find_damage)
        await until(lambda: hints.corrupted == len(KEYS), within_s=5)
        assert reads.most <= 4
        assert hints.rows("n2", 0, 100) == (rows if table is Table.HINT_ORDER else [])

    in_world(1, options, scenario)


@warm_and_cold
def test_regions_replicate_large_values_without_reading_them_on_the_event_loop(options):
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await globe.wait("eu", "us")
        for is_cut in (False, True):  # through the queue, then through anti-entropy
            if is_cut:
                globe.cut("eu", "us", Cut.REFUSE)
            keys = [cart(f"{is_cut}{number}") for number in range(12)]
            for key, size_bytes in zip(keys, [1, LARGE_BYTES] * 6, strict=True):
                await globe.put("eu1", key, "x" * size_bytes)
            globe.heal("eu", "us")
            await globe.wait("eu", "us")
            assert all(len(globe.holders(key, ["us"])) >= 2 for key in keys)
        assert not globe.worlds["eu"].stalls.broken_rules(include_large_reads=True)

    on_globe(story, replace(options_of(), read_s=options.read_s))


def test_streamed_range_is_merged_into_one_large_object_at_a_time():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        await store(world, "n1", LARGE)
        await store(world, "n2", SMALL)
        reads = LargeReads(world.machines["n1"].engine)
        streamer = part_of(world, "n1", RangeStreamer)
        copied = 0
        for partition in range(WARM.partitions):
            rest = range_with_prefix(partition_prefix(partition))
            while rest:
                count, rest = await world.call(
                    "n1", lambda _, at=rest: streamer.fetch_page("n2", at)
                )
                copied += count
        assert (copied, reads.most) == (len(KEYS), 1)
        assert merged_keys(world) == KEYS

    in_world(1, WARM, scenario)


def merged_keys(world):
    return [key for key in KEYS if world.node("n1").stores.objects.get(key) != LARGE]


@warm_and_cold
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("seed", range(8))
def test_batch_changes_large_objects_in_steps_and_reports_each_outcome(
    monkeypatch, options, is_late, seed
):
    monkeypatch.setattr(split_puts, "PAGE_BYTES_MAX", 3 * LARGE_BYTES)

    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        await store(world, "n1", LARGE)
        reads = LargeReads(world.machines["n1"].engine)
        timeout_s = world.rng("deadline").uniform(0.005, 0.015) if is_late else 2

        async def send(node):
            loop = asyncio.get_running_loop()
            reply = loop.create_future()
            handle_when_fetched(
                node.stores.objects.fetcher,
                ReplicaPuts(KEYS, [SMALL] * len(KEYS), ANY_EPOCH),
                IncomingCall("n2", loop.time() + timeout_s, reply.set_result, loop.time()),
                part_of(world, "n1", BatchRequestHandler).handlers()[ReplicaPuts],
            )
            return split_batch_reply(await reply, len(KEYS))

        outcomes = await world.call("n1", send)
        assert reads.most <= 2
        stored = [key for key, outcome in zip(KEYS, outcomes, strict=True) if outcome == DONE]
        assert (stored != KEYS) == is_late
        assert merged_keys(world) == stored
        await asyncio.sleep(1)
        assert merged_keys(world) == stored

    in_world(seed, options, scenario)


@pytest.mark.parametrize("stored_count", [0, 1])
async def test_placement_error_rejects_a_whole_batch_only_if_nothing_was_stored(stored_count):
    def handle(part, incoming):
        incoming.respond(DONE if part.keys[0] in KEYS[:stored_count] else StaleEpoch("stale"))

    batch = ReplicaPuts(KEYS[:2], [SMALL, SMALL], 1)
    parts = split_puts.split_by_stored_size(batch, lambda _key: pages.PAGE_BYTES_MAX)
    replied = asyncio.get_running_loop().create_future()
    incoming = IncomingCall("n2", 1.0, replied.set_result, 0.0)
    split_puts.SplitPuts(parts, incoming, handle).handle_next_part()
    reply = await replied
    assert isinstance(reply, StaleEpoch) == (stored_count == 0)
    assert split_batch_reply(reply, 2).count(DONE) == stored_count

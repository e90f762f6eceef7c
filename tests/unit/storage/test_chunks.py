"""Random schedules of one large key on one disk: whichever batches fail, its head has its chunks.

Heads arrive with some of their chunks, tries are pinned and filled, garbage is freed and swept, the
cache is emptied, and the process ends. In the end no chunk is left over.
"""

import asyncio
import random
from contextlib import suppress
from functools import cache
from unittest.mock import Mock

import pytest

from dynamo.core.chunks.chunk import ChunkRef, InnerChunk, LeafChunk, chunk_id_of, encode_chunk
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import Key, encode_key
from dynamo.errors import ChunksMissing, CodecError, NoDiskSpace
from dynamo.storage.chunks import key_chunks
from dynamo.storage.chunks.sweep import sweep_rows
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tables import Table
from tests.planted import chunk_storage_bugs as bugs
from tests.search import sized
from tests.simulation.support.chunks import ALL, missing_and_left_over
from tests.unit.core.chunks.building import chunked_hash


class SteppedEngine(MemoryEngine):
    """An engine that queues batches and completes one on each call to `end_one`."""

    def __init__(self, disk):
        super().__init__(disk)
        self.disk, self.queue = disk, []

    def commit(self, batch, on_commit):
        self.queue.append((batch, on_commit))

    def end_one(self, *, fails=False):
        batch, on_commit = self.queue.pop(0)
        on_commit(None if not fails and self.disk.store(batch) else NoDiskSpace("full"))


@cache
def variant(bits):
    """The value, roots and chunks of one of 16 hashes that share most of their chunks."""
    fields = {bytes([at // 4, at % 4]): b"%d" % (at % 4 or bits >> at // 4 & 1) for at in range(16)}
    if bits % 3 == 0:  # another shape, in which shared chunks are at other depths
        fields = {
            name: text
            for name, text in fields.items()
            if name[0] == bits % 4 or name[1] > 3 - bits % 2
        }
    state, chunks = chunked_hash(fields, leaf_bytes=1)
    return next(iter(state.dots()))[1], root_chunk_ids_in_siblings(state), chunks


def ignore(_error):
    pass


class Schedule:
    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.key = encode_key(Key(b"t", b"b", b"k" * rng.choice((1, 480, 600))))
        self.variants = rng.sample(range(16), rng.choice((2, 3, 6)))
        self.failing, self.disk = rng.choice((0, 0.3)), SimulatedDisk()
        self.restart()

    def restart(self):
        self.engine = SteppedEngine(self.disk)
        self.objects = ObjectStore(self.engine, lambda _: 0, self.rng)
        self.store, self.chunks = self.objects.chunks, self.objects.chunks.chunks_of(self.key)

    def write(self):
        rng, held = self.rng, decode_siblings(self.objects.newest_state(self.key) or b"")
        value, _, chunks = variant(rng.choice(self.variants))
        if rng.random() < 0.7:
            self.store.cache.receive(chunks.values(), "peer")
        state = held.write(
            rng.randbytes(8), value, held.version_vector() if rng.random() < 0.8 else {}, 0
        )
        with suppress(ChunksMissing):
            self.objects.merge(self.key, encode_siblings(state), ignore)

    def fill(self):
        _, roots, chunks = variant(self.rng.choice(self.variants))
        pin = self.chunks.pin(roots, 1, awaits_head=self.rng.random() < 0.8)
        self.store.cache.receive(chunks[one] for one in pin.walk.lacking)
        pin.walk.requeue_missing_chunks([*pin.walk.lacking])
        self.chunks.store_next_pinned_chunks(roots, ignore)

    def unpin(self):
        for roots in [*self.chunks.pins][:1]:
            self.chunks.unpin(roots)

    def commit(self):
        for _ in range(self.rng.randint(0, len(self.engine.queue))):
            self.engine.end_one(fails=self.rng.random() < self.failing)
            assert not missing_and_left_over(self.engine)[0], "chunks are missing"

    def free(self):
        self.chunks.delete_next_garbage_chunks(ignore)

    def sweep(self):
        rows = self.engine.scan(Table.CHUNKS, *ALL)
        sweep_rows(self.store, rows[self.rng.randint(0, len(rows)) :])

    def drop(self):
        self.objects.drop_unread_objects({self.key: 0}, ignore)

    def empty_cache(self):
        self.store.cache.__init__()

    def settle(self):
        """Do what the background jobs would. A sweep runs only if the store has asked for one."""
        while not self.chunks.is_idle or self.engine.queue or self.store.sweeps:
            self.unpin()
            self.free()
            self.commit()
            if self.chunks.is_idle and self.store.sweeps:
                self.store.sweeps.clear()
                sweep_rows(self.store, self.engine.scan(Table.CHUNKS, *ALL))

    def run(self):
        weights = {self.write: 30, self.fill: 20, self.commit: 20, self.empty_cache: 10}
        weights |= {self.unpin: 10, self.free: 8, self.sweep: 5, self.drop: 1, self.restart: 1}
        for step in self.rng.choices([*weights], [*weights.values()], k=40):
            step()
        self.settle()
        assert missing_and_left_over(self.engine) == (set(), set()), "chunks are left over"


def run_schedules(count, monkeypatch):
    for seed in range(count):
        monkeypatch.setattr(key_chunks, "SLICE_CHUNKS", (2, 128, 128)[seed % 3])
        try:
            Schedule(seed).run()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


async def test_no_chunk_is_missing_or_leaked(monkeypatch):
    run_schedules(sized(100, thorough=4000), monkeypatch)


@pytest.mark.sample_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    "bug",
    [
        bugs.stores_head_first,
        bugs.trusts_a_stored_chunk,
        bugs.complete_too_early,
        bugs.frees_by_newest_sibling,
        bugs.frees_during_a_fetch,
        bugs.sweeps_during_a_fetch,
        bugs.sweeps_by_durable_head,
        bugs.builds_on_newest_head,
        bugs.builds_on_durable_head,
        bugs.forgets_an_ended_pin,
    ],
)
async def test_random_schedules_detect_planted_bug(bug, monkeypatch):
    with bug(), pytest.raises(AssertionError, match="chunks are"):
        run_schedules(1000, monkeypatch)


async def test_chunks_of_removed_key_are_freed_on_full_disk(monkeypatch):
    monkeypatch.setattr(key_chunks, "SLICE_CHUNKS", 2)
    schedule = Schedule(1)
    schedule.failing = 0
    while not schedule.objects.get(schedule.key):
        schedule.write()
        schedule.settle()
    schedule.disk.full = True
    schedule.objects.collect_dead_objects([schedule.key], lambda *_: True, ignore)
    schedule.settle()
    assert not schedule.disk.count(Table.CHUNKS)


async def test_chunk_referenced_from_wrong_slot_is_rejected():
    schedule, leaf = Schedule(1), encode_chunk(LeafChunk({b"\x10": b""}))
    root = encode_chunk(InnerChunk("", dict.fromkeys("12", ChunkRef(chunk_id_of(leaf), 1, 1))))
    schedule.store.cache.receive([root, leaf])
    with pytest.raises(CodecError):
        schedule.chunks.plan_batch_for_roots([], [chunk_id_of(root)])


async def test_rejected_batch_has_loaded_the_chunk_pages_of_its_later_keys():
    engine = MemoryEngine(SimulatedDisk())
    objects = ObjectStore(engine, lambda _: 0, random.Random(1))
    incomplete_key, key = (encode_key(Key(b"t", b"b", name)) for name in (b"a", b"b"))
    fields = {b"%d" % number: b"old" for number in range(64)}
    old, old_chunks = chunked_hash(fields)
    new, new_chunks = chunked_hash(fields | {b"0": b"new"}, after=old)
    incomplete, _ = chunked_hash(dict.fromkeys(fields, b"elsewhere"))
    objects.chunks.cache.receive(old_chunks.values())
    stored = asyncio.Event()
    objects.merge(key, encode_siblings(old), lambda _error: stored.set())
    await stored.wait()
    objects.chunks.cache.__init__()
    objects.chunks.cache.receive(new_chunks[one] for one in new_chunks.keys() - old_chunks.keys())
    engine.set_cold(True)
    engine.cache.evict_all()
    states = [(incomplete_key, encode_siblings(incomplete)), (key, encode_siblings(new))]
    with pytest.raises(ChunksMissing):
        await engine.steps.run(objects.merge_batch, states, ignore)
    stalls = []
    engine.on_stall = stalls.append
    objects.merge(*states[1], ignore)
    assert Table.CHUNKS not in stalls


async def test_large_members_are_stored_and_freed_in_slices():
    schedule, sizes = Schedule(1), []
    engine, key = schedule.engine, schedule.key
    state, chunks = chunked_hash({b"%d" % at: bytes(2**19) for at in range(8)})

    def commit():
        sizes.append(len(engine.queue[0][0]))
        engine.end_one()

    schedule.store.cache.receive(chunks.values())
    while not schedule.chunks.pin(
        root_chunk_ids_in_siblings(state), 1, awaits_head=True
    ).is_complete:
        schedule.chunks.store_next_pinned_chunks(root_chunk_ids_in_siblings(state), ignore)
        commit()
    schedule.objects.merge(key, encode_siblings(state), ignore)
    commit()
    schedule.objects.collect_dead_objects([key], lambda *_: True, ignore)
    while engine.queue:
        commit()
        schedule.free()
    assert not schedule.disk.count(Table.CHUNKS)
    assert max(sizes) < 6, sizes


async def test_shared_large_members_are_compared_in_slices(monkeypatch):
    def held(fields):
        state, chunks = chunked_hash(fields)
        schedule.store.cache.receive(chunks.values())
        while not schedule.chunks.pin(
            root_chunk_ids_in_siblings(state), 1, awaits_head=True
        ).is_complete:
            found.append(0)
            schedule.chunks.store_next_pinned_chunks(root_chunk_ids_in_siblings(state), ignore)
            while schedule.engine.queue:
                schedule.engine.end_one()

    def find(chunk_id, find=key_chunks.KeyChunks.find):
        found[-1] += len(data := find(schedule.chunks, chunk_id))
        return data

    schedule, found = Schedule(1), []
    monkeypatch.setattr(schedule.chunks, "find", find)
    large = {b"%02d" % at: bytes(2**19) for at in range(16)}
    held(large)
    held(large | {name + b"x": b"" for name in large})  # the large ones get new parents
    assert max(found) <= 3 * key_chunks.SLICE_BYTES, found


async def test_uncached_chunk_is_verified_once_per_loop_iteration(monkeypatch):
    schedule, data = Schedule(1), encode_chunk(LeafChunk({b"name": b"value"}))
    chunks, chunk_id = schedule.chunks, chunk_id_of(data)
    monkeypatch.setattr("dynamo.storage.chunks.cache.CACHE_BYTES_MAX", 1)
    monkeypatch.setattr("dynamo.storage.chunks.rows.chunk_id_of", hashes := Mock(wraps=chunk_id_of))

    async def read_twice(stored):
        monkeypatch.setattr(schedule.engine, "get", lambda *_: b"\0" + stored)
        await asyncio.sleep(0)
        schedule.store.cache.receive([b"overfills the cache"])
        return [chunks.stored_chunk(chunk_id) for _ in range(2)]

    assert await read_twice(data) == [data, data]
    assert hashes.call_count == 1
    assert await read_twice(data.replace(b"value", b"wrong")) == [None, None]

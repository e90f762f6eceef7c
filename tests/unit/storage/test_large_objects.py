"""Metadata of large objects avoids reading them, and is verified before use."""

import asyncio
import math
import random
from contextlib import closing
from unittest.mock import patch

import lmdb
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.encoding.codec import clock_of, encode_siblings
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.core.versioning.siblings import EMPTY
from dynamo.node.repair.summary_builder import SummaryBuilder
from dynamo.storage import large_objects, object_reader, pages
from dynamo.storage.disk import lmdb_read_ahead
from dynamo.storage.disk.lmdb_read_ahead import file_range_of_value
from dynamo.storage.disk.lmdb_store import LmdbStore
from dynamo.storage.engine import PutRow
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import seal, storage_key_of, unseal_large_record
from dynamo.storage.tables import KeyRange, Table
from dynamo.storage.trees import MerkleTrees
from tests.unit.storage.samples import (
    A,
    B,
    CommitWaiter,
    Opened,
    key,
    objects_read_on_loop,
    state,
    value,
)

pytestmark = pytest.mark.core

KEY = key(b"k")
LARGE = state(A, bytes(LARGE_STATE_BYTES_MIN))


class WithTrees(Opened):
    def __init__(self, disk=None):
        self.disk = disk or SimulatedDisk()
        self.engine = MemoryEngine(self.disk)
        trees = MerkleTrees(self.engine, 8, lambda key: 7, lambda bucket: 3)
        self.store = ObjectStore(self.engine, lambda key: 7, random.Random(1), [trees])

    def head(self):
        [row] = self.disk.scan(Table.META, b"large:", b"large;", 10)
        return row


@pytest.fixture
async def opened():
    first = WithTrees()
    await first.merge(KEY, LARGE)
    return WithTrees(first.disk)


async def test_clock_does_not_read_large_object(opened):
    on_loop = objects_read_on_loop(opened.engine)
    assert not opened.store.fetcher.would_wait(KEY, clock_only=True)
    assert (opened.store.clock(KEY), on_loop) == (clock_of(LARGE), [])


async def test_size_follows_commits_without_reading_the_disk(opened):
    def size_bytes():
        with patch.object(opened.engine, "get", side_effect=AssertionError):
            return opened.store.large.size_bytes(KEY)

    assert size_bytes() == len(LARGE)
    await opened.merge(KEY, state(B, b"x"))
    merged_bytes = len(opened.store.get(KEY))
    opened.engine.fail_next_commit(CommitFault.FULL)
    for expected_bytes in (merged_bytes, 0):
        opened.store.drop_unread_objects({KEY: 1}, commit := CommitWaiter())
        await commit.error()
        assert size_bytes() == expected_bytes


async def test_corrupt_or_stale_head_is_ignored(opened):
    storage_key, old = opened.head()
    await opened.merge(KEY, state(B, b"x"))
    clock = clock_of(opened.store.get(KEY))
    opened.disk.corrupt(Table.META, storage_key, random.Random(1))
    assert opened.store.clock(KEY) == clock
    opened.disk.apply(PutRow(Table.META, storage_key, old))
    assert opened.store.clock(KEY) == clock != clock_of(LARGE)


async def test_summary_of_lost_record_is_not_used(opened):
    opened.corrupt(KEY)
    assert opened.store.get(KEY) is None
    assert opened.store.summary(KEY) is None
    assert opened.store.keys_including_corrupt(7, b"", b"", 10) == ([(KEY, b"")], False)


async def test_summary_is_used_while_removal_is_pending_and_after_it_fails(opened):
    on_loop = objects_read_on_loop(opened.engine)
    commit = CommitWaiter()
    opened.engine.fail_next_commit(CommitFault.FULL)
    opened.store.drop_unread_objects({KEY: 1}, commit)
    assert opened.store.summary(KEY) == state(A, b"")
    assert await commit.error() is not None
    assert opened.store.summary(KEY) == state(A, b"")
    assert on_loop == []


async def test_row_of_older_release_provides_clock_and_is_rebuilt(opened):
    row_key, current = opened.head()
    payload = len(LARGE).to_bytes(8) + clock_of(LARGE)
    opened.disk.apply(PutRow(Table.META, row_key, seal(row_key, KEY, payload)))
    upgraded = WithTrees(opened.disk)
    assert upgraded.store.large.clock(KEY) == clock_of(LARGE)
    assert upgraded.store.large.summary(KEY) is None
    await SummaryBuilder(upgraded.store).rebuild_when_needed()
    await upgraded.engine.close()
    assert upgraded.head() == (row_key, current)


@pytest.mark.parametrize("limit", [1, 2, 3, 7, 100])
@pytest.mark.parametrize("bytes_max", [1, 2**20])
async def test_pages_of_mixed_sizes_contain_each_key_once(limit, bytes_max):
    opened = WithTrees()
    keys = [key(b"%d" % number) for number in range(7)]
    for name, size in zip(keys, "LssLLsL", strict=True):
        await opened.merge(name, LARGE if size == "L" else state(A, b"x"))
    on_loop = objects_read_on_loop(opened.engine)
    listed = []
    more = True
    while more:
        after = listed[-1] if listed else b""
        rows, more = opened.store.keys_including_corrupt(7, b"", after, limit)
        listed += [name for name, _ in rows]
    counted = []
    start = b"\0"
    while start:
        page, _, start = opened.store.read_summary_range(start, None, limit, bytes_max)
        counted += page
    assert listed == counted == keys
    assert on_loop == []


async def test_page_of_summaries_is_limited_by_their_size(opened, monkeypatch):
    await opened.merge(key(b"later"), LARGE)
    for module in (object_reader, pages):
        monkeypatch.setattr(module, "PAGE_BYTES_MAX", 10)
    on_loop = objects_read_on_loop(opened.engine)
    assert opened.store.keys_including_corrupt(7, b"", b"", 10) == ([(KEY, state(A, b""))], True)
    assert on_loop == []


async def test_drop_removes_head_without_reading_object(opened):
    on_loop, commit = objects_read_on_loop(opened.engine), CommitWaiter()
    opened.store.drop_unread_objects({KEY: 1}, commit)
    assert await commit.error() is None
    assert (opened.disk.scan(Table.META, b"large:", b"large;", 10), on_loop) == ([], [])


async def test_corrupt_large_object_has_no_value_or_clock(opened):
    opened.corrupt(KEY)
    assert await opened.store.fetcher.fetch_for_write([KEY], math.inf)
    assert (opened.store.get(KEY), opened.store.clock(KEY)) == (None, None)


async def test_fetched_state_is_cached_for_one_loop_iteration(opened):
    opened.engine.set_cold(True)
    on_loop = objects_read_on_loop(opened.engine)
    assert await opened.store.fetcher.fetch_for_write([KEY], math.inf)
    assert (opened.store.get(KEY), on_loop) == (LARGE, [])
    await asyncio.sleep(0)
    assert opened.store.fetcher.would_wait(KEY)
    assert not opened.store.fetcher.states


async def test_state_replaced_during_fetch_is_discarded(opened):
    later, seen = [], []
    opened.engine.read = lambda table, storage_key, convert, on_done: later.append(
        (on_done, convert(opened.disk.get(table, storage_key)))
    )
    opened.store.fetcher.fetch([KEY], math.inf, lambda _: seen.append(opened.store.get(KEY)))
    await opened.merge(KEY, state(B, b"x"))
    [(on_done, found)] = later
    on_done(found)
    assert seen == [opened.store.get(KEY)] != [LARGE]


async def test_a_fetch_ends_at_its_deadline(opened):
    opened.engine.set_cold(True)
    opened.engine.read_s = lambda: 3600
    assert not await opened.store.fetcher.fetch_for_write([KEY], asyncio.get_running_loop().time())


async def test_large_objects_are_recognized_beyond_in_memory_key_limit(monkeypatch):
    monkeypatch.setattr(large_objects, "KEYS_MAX", 2)
    opened, keys = WithTrees(), [key(b"%d" % number) for number in range(4)]
    for one in keys[:3]:
        await opened.merge(one, LARGE)
    for store in (opened.store, WithTrees(opened.disk).store):
        assert [one in store.large for one in keys] == [True, True, True, False]


@given(
    st.sampled_from([1, 600]), st.sampled_from([0, 1, 2**18, 2**18 + 1]), st.integers(min_value=0)
)
def test_unseal_large_record_round_trips_and_detects_corruption(key_bytes, size_bytes, at):
    name, payload = b"k" * key_bytes, b"v" * size_bytes
    place = storage_key_of(b"pp", name)
    record = bytearray(seal(place, name, payload))
    assert unseal_large_record(place, 2, memoryview(record)) == (name, payload)
    record[at % len(record)] ^= 1
    assert unseal_large_record(place, 2, memoryview(record)) is None


@pytest.mark.parametrize("name", [b"odd", b"even"])
def test_read_ahead_finds_the_pages_of_a_value_in_the_file(tmp_path, name):
    value = random.Random(1).randbytes(100_000)
    with lmdb.open(str(tmp_path)) as env:
        with env.begin(write=True) as writing:
            writing.put(name, value)
            writing.put(b"small", b"1")
        with env.begin(buffers=True) as reading:
            keys = reading.cursor().iternext(values=False)
            large, small = (file_range_of_value(one, env.stat()["psize"]) for one in keys)
    assert (len(large), len(small)) == (len(value), 0)
    assert value[:-100] in (tmp_path / "data.mdb").read_bytes()[large.start : large.stop]


def test_values_in_key_range_are_fetched_in_one_read(tmp_path, monkeypatch):
    reads = []
    monkeypatch.setattr(lmdb_read_ahead, "read_ahead", lambda file, extent: reads.append(extent))
    rows = [(b"%02d" % number, random.Random(number).randbytes(10_000)) for number in range(20)]
    with closing(LmdbStore(tmp_path, sync=False, map_bytes_max=2**26)) as store:
        store.write({Table.OBJECTS: rows})
        store.load_ranges_into_cache([KeyRange(Table.OBJECTS, b"05", None, 100, 95_000)])
    [extent] = reads
    fetched = (tmp_path / "data.mdb").read_bytes()[extent.start : extent.stop]
    assert [row for row in rows if row[1] in fetched] == rows[5:15]


async def test_summary_is_removed_when_a_small_value_replaces_the_object(opened):
    await opened.merge(KEY, encode_siblings(EMPTY.write(A, value(b"small"), {A: 1}, 1)))
    assert opened.disk.scan(Table.META, b"large:", b"large;", 10) == []
    assert not opened.store.fetcher.is_fetch_needed

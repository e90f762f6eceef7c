"""Large hints are read only when their bodies are needed, and never returned once outdated."""

import asyncio
import random

import pytest

from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table
from tests.unit.storage.samples import A, B, CommitWaiter, key, state, texts

pytestmark = pytest.mark.core

KEY = key(b"k")
LARGE = state(A, bytes(LARGE_STATE_BYTES_MIN))


async def commit(change, *arguments):
    waiter = CommitWaiter()
    change("n2", KEY, *arguments, waiter)
    assert await waiter.error() is None


@pytest.fixture
def disk():
    return SimulatedDisk()


@pytest.fixture
def engine(disk):
    return MemoryEngine(disk)


@pytest.fixture
async def hints(engine):
    store = HintStore(engine, lambda key: 7)
    await commit(store.merge, LARGE, 0)
    return store


async def test_large_hint_is_found_listed_and_removed_without_being_read(hints, engine):
    engine.get = engine.scan = None
    assert hints.has_hint(KEY)
    assert hints.keys("n2", 7, b"", b"", 10) == ([(KEY, state(A, b""))], False)
    await commit(hints.remove_delivered, LARGE)
    assert not hints.has_hint(KEY)
    assert hints.total_bytes == 0


async def test_large_hint_that_changed_after_delivery_is_kept(hints):
    await commit(hints.merge, state(B, b"later"), 0)
    await commit(hints.remove_delivered, LARGE)
    assert len(texts(await hints.fetch("n2", KEY))) == 2


async def test_hint_that_is_removed_during_fetch_is_not_returned(hints, engine, disk):
    reads = asyncio.Queue()

    def read_slowly(table, storage_key, convert, on_done):
        reads.put_nowait((on_done, convert(disk.get(table, storage_key))))

    engine.read = read_slowly
    fetching = asyncio.create_task(hints.fetch("n2", KEY))
    on_done, found = await reads.get()
    await commit(hints.remove_delivered, LARGE)
    on_done(found)
    assert await fetching is None


async def test_damaged_large_hint_is_dropped_when_fetched(hints, disk):
    disk.corrupt(Table.HINTS, disk.sorted_keys[Table.HINTS][0], random.Random(1))
    assert await hints.fetch("n2", KEY) is None
    await hints.close()
    assert not hints.has_hint(KEY)
    assert hints.corrupted == 1

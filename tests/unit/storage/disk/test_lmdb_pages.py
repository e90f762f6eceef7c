"""Finding the uncached pages of an LMDB store and loading them in parallel."""

import asyncio
import itertools
import mmap
import random
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from dynamo.storage.disk import lmdb_pages
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_pages import PageLoader
from dynamo.storage.disk.lmdb_store import LmdbStore
from dynamo.storage.disk.log.checkpoint import Checkpoint
from dynamo.storage.disk.log.memtable import Memtable
from dynamo.storage.disk.log.overlay import MemtableOverlay
from dynamo.storage.disk.readers import ReaderThreads
from dynamo.storage.disk.recent_pages import EXTENTS_MAX, RecentPages
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import KeyRange, Table
from dynamo.system import degradation

OBJECTS = Table.OBJECTS
PAGE_BYTES = mmap.PAGESIZE
RNG = random.Random(1)
ROWS = {RNG.randbytes(100): RNG.randbytes(300 if n % 50 else 5 * PAGE_BYTES) for n in range(5000)}
KEYS = sorted(ROWS)
LEVELS = 4
"""The depth of the tree at most, and one for the values that have pages of their own."""


def opened(path):
    return closing(LmdbStore(path, sync=False, map_bytes_max=2**28))


@pytest.fixture
def path(tmp_path):
    with opened(tmp_path) as store:
        store.write({OBJECTS: ROWS.items()})
    return tmp_path


@pytest.fixture
def cache(path, monkeypatch):
    """A page cache that starts empty, and the thread of each round of reads."""
    cache = SimpleNamespace(pages=set(), rounds=[])

    def read(_file, extents):
        cache.rounds.append(threading.current_thread())
        cache.pages.update(at // PAGE_BYTES for extent in extents for at in extent[::PAGE_BYTES])

    def content():
        data = (path / "data.mdb").read_bytes()
        return b"".join(data[at * PAGE_BYTES : (at + 1) * PAGE_BYTES] for at in sorted(cache.pages))

    cache.content = content
    monkeypatch.setattr(lmdb_pages, "read_extents_concurrently", read)
    monkeypatch.setattr(
        PageLoader, "_is_cached", lambda _, pages: cache.pages >= {*range(pages[0], sum(pages))}
    )
    return cache


def test_load_keys_reads_only_needed_pages_level_by_level(path, cache):
    some = [*ROWS][:60]
    with opened(path) as store:
        assert store.pages.uncached_keys(OBJECTS, some) == some
        store.pages.load_keys({OBJECTS: [*some, b"", b"\xff" * 200]}, 2**20)
        assert store.pages.uncached_keys(OBJECTS, some) == []
        assert len(store.pages.uncached_keys(OBJECTS, KEYS)) > len(KEYS) / 2
    content = cache.content()
    assert all(key in content and ROWS[key] in content for key in some)
    assert len(cache.rounds) <= LEVELS


@pytest.mark.parametrize(
    ("stop", "limit", "bytes_max", "count"),
    [(None, 300, None, 300), (KEYS[1200], 5000, None, 200), (None, 5000, 0, 1)],
)
def test_load_ranges_stops_at_scan_limit(path, cache, stop, limit, bytes_max, count):
    rows = KeyRange(OBJECTS, KEYS[1000], stop, limit, bytes_max)
    with opened(path) as store:
        assert not store.pages.is_range_cached(rows)
        store.pages.load_ranges([rows])
        assert store.pages.is_range_cached(rows)
    content = cache.content()
    assert all(ROWS[key] in content for key in KEYS[1000 : 1000 + count])
    assert not any(ROWS[key] in content for key in (KEYS[900], KEYS[1100 + count]))
    assert len(cache.rounds) <= 2 * LEVELS


@pytest.mark.parametrize(("start", "limit"), [(b"", 300), (KEYS[900], 5000)])
def test_load_ranges_follows_reverse_scan(path, cache, start, limit):
    rows = KeyRange(OBJECTS, start, KEYS[1200], limit, reverse=True)
    with opened(path) as store:
        assert not store.pages.is_range_cached(rows)
        store.pages.load_ranges([rows])
        assert store.pages.is_range_cached(rows)
    content = cache.content()
    assert all(ROWS[key] in content for key in KEYS[900:1200])
    assert not any(ROWS[key] in content for key in (KEYS[800], KEYS[1300]))


def test_empty_table_is_always_cached(path, cache):
    with opened(path) as store:
        assert store.pages.uncached_keys(Table.HINTS, [b"k"]) == []
        assert store.pages.is_range_cached(KeyRange(Table.HINTS, b"", None, 10))


@pytest.mark.parametrize("seed", range(20))
def test_corrupt_pages_do_not_raise(path, seed, monkeypatch):
    rng, read_page = random.Random(seed), PageLoader._read_page

    def damaged(loader, number):
        page = bytearray(read_page(loader, number))
        for _ in range(50):
            page[rng.randrange(8, len(page))] = rng.randrange(256)
        return bytes(page)

    monkeypatch.setattr(PageLoader, "_read_page", damaged)
    with opened(path) as store:
        store.is_cold = True
        assert store.load_into_cache(some := {OBJECTS: KEYS[::100]}, 2**28) == some
        store.load_ranges_into_cache([KeyRange(OBJECTS, b"", None, 1000, 2**20)])


def test_is_cached_distinguishes_read_from_unread_pages(path):
    pages = len((path / "data.mdb").read_bytes()) // PAGE_BYTES
    with opened(path) as store:
        assert store.pages._is_cached((pages - 1, 1))
        assert not store.pages._is_cached((pages - 1, 2**14))


@pytest.fixture
def _forbidden_mincore(path, monkeypatch):
    monkeypatch.setattr(lmdb_pages, "_mincore", lambda *_: -1)
    monkeypatch.setattr(degradation, "_reported", set())


@pytest.mark.usefixtures("_forbidden_mincore")
def test_forbidden_mincore_is_reported_once_at_startup(path, caplog):
    with opened(path) as store:
        [warning] = caplog.records
        store.pages.uncached_keys(OBJECTS, KEYS[:10])
    assert "SystemCallFilter=mincore" in warning.remedy
    assert caplog.records == [warning]


@pytest.mark.usefixtures("_forbidden_mincore")
def test_without_mincore_pages_are_uncached_until_loaded(path):
    some = KEYS[:60]
    rows = KeyRange(OBJECTS, KEYS[1000], None, 300)
    with opened(path) as store:
        assert store.pages.uncached_keys(OBJECTS, some) == some
        assert not store.pages.is_range_cached(rows)
        store.pages.load_keys({OBJECTS: some}, 2**20)
        store.pages.load_ranges([rows])
        assert store.pages.uncached_keys(OBJECTS, [*some, KEYS[-1]]) == [KEYS[-1]]
        assert store.pages.is_range_cached(rows)


@pytest.mark.usefixtures("_forbidden_mincore")
@pytest.mark.parametrize("blocks_per_read", [0, 8])
def test_without_mincore_only_disk_reads_count_as_misses(path, monkeypatch, blocks_per_read):
    blocks = itertools.count(step=blocks_per_read)
    monkeypatch.setattr(lmdb_pages, "count_blocks_read", lambda: next(blocks))
    with opened(path) as store:
        store.pages.load_keys({OBJECTS: KEYS[:60]}, 2**20)
        assert bool(store.pages.pages_read_count()) == bool(blocks_per_read)


def test_recent_pages_forgets_oldest_extents():
    recent = RecentPages()
    recent.add((first, 1) for first in range(2 * EXTENTS_MAX + 1))
    assert (0, 1) not in recent
    assert (EXTENTS_MAX, 1) in recent
    assert (EXTENTS_MAX, 2) not in recent


def test_cold_checkpoint_prefetches_leaves_in_parallel(path, cache):
    changed = KEYS[::25]
    with opened(path) as store:
        store.is_cold = True
        memtable = Memtable([[PutRow(OBJECTS, key, b"new") for key in changed]])
        assert Checkpoint(store, memtable, store.position).wait(1)
    assert len(cache.pages) >= len(changed)
    assert len(cache.rounds) <= 3 * LEVELS


def test_first_count_after_crash_prefetches_logged_keys(path, cache):
    changed = KEYS[::25]
    with opened(path) as store:
        overlay = MemtableOverlay(store)
        overlay.memtables = (Memtable([[PutRow(OBJECTS, key, b"") for key in (*changed, b"k")]]),)
        assert overlay.count(OBJECTS) == len(KEYS) + 1
    assert len(cache.pages) >= len(changed)
    assert len(cache.rounds) <= LEVELS


@pytest.mark.parametrize(
    "read",
    [
        lambda engine: engine.get(OBJECTS, KEYS[0]),
        lambda engine: engine.get_all(OBJECTS, KEYS[::100]),
        lambda engine: engine.scan(OBJECTS, KEYS[7], None, 100),
        lambda engine: engine.keys(OBJECTS, KEYS[7], None, 100),
        lambda engine: engine.may_hold(OBJECTS, [(key, key + b"x") for key in KEYS[::100]]),
    ],
)
async def test_step_on_cold_store_reads_pages_in_background_thread(path, cache, read, monkeypatch):
    monkeypatch.setattr(ReaderThreads, "_sample_misses", lambda *_: None)
    engine = LmdbEngine(path)
    names = "get", "get_all", "scan", "keys", "may_hold"
    bound_early = SimpleNamespace(**{name: getattr(engine, name) for name in names})
    warm = await engine.steps.run(read, bound_early)
    assert not cache.rounds
    engine._set_cold(True)
    assert await asyncio.wait_for(engine.steps.run(read, bound_early), 60) == warm
    await engine.close()
    assert cache.rounds
    assert threading.current_thread() not in cache.rounds

"""Eviction, expiry and full disks on the real engine, both with and without its log.

The in-memory engine frees each byte at once. LMDB frees only whole pages, and only at a checkpoint.
"""

import asyncio
import random
import subprocess
import sys

import pytest

from dynamo.api.api import Api
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Value
from dynamo.errors import OutOfSpace
from dynamo.node.requests.scope import RequestScope
from dynamo.node.space import reclaimer
from dynamo.storage.disk import lmdb_space
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_space import LmdbSpace
from dynamo.storage.disk.log.logged_store import LogLimits
from tests.unit.http import nodes
from tests.unit.storage.engines import NO_LOG

CACHE = Bucket(b"default", b"cache")
STORE_BYTES = 12 * 2**20
LARGE_BYTES = 50_000

BUSY_LOG = LogLimits(bytes_max=2**17, keys_max=2**17, rest_s=3600)
"""A log that is never checkpointed for being idle or old."""

HOLD_SNAPSHOT = """
import pathlib, sys
from dynamo.storage.disk.lmdb_copy import LmdbSnapshot
with LmdbSnapshot(pathlib.Path(sys.argv[1]), compact=False):
    print("open", flush=True)
    sys.stdin.read()
"""


class Store:
    """A node on a small real store, and the keys that were written to it."""

    def __init__(self, node):
        self.node = node
        self.api = Api(node)
        self.engine = node.stores.engine
        self.space = node.stores.objects.space
        self.keys = []
        self._rng = random.Random(1)

    async def put(self, size_bytes, ttl_s=3600):
        key = Key(*CACHE, self._rng.randbytes(6).hex().encode())
        value = Value(body=self._rng.randbytes(size_bytes), modified_at_ms=self.node.wall_ms())
        options = RequestOptions(ttl_s=ttl_s + len(self.keys))  # the clock stands still
        await self.api.objects.put(key, value, None, options, RequestScope(60.0))
        self.keys.append(key)

    async def fill_to_target(self, size_bytes, ttl_s=3600):
        self.space.refresh()
        while not self.space.is_below_target:
            count = LARGE_BYTES // size_bytes
            await asyncio.gather(*(self.put(size_bytes, ttl_s) for _ in range(count)))
            await self.engine.settle_size()

    async def fill_completely(self):
        for _ in range(STORE_BYTES // LARGE_BYTES):
            await self.put(LARGE_BYTES)

    async def delete_oldest(self, count):
        for key in self.keys[:count]:
            await self.api.objects.delete(key, None, RequestOptions(), RequestScope(60.0))

    async def set_eviction(self, policy):
        await self.node.bucket_properties.change(CACHE, {"eviction": policy})


@pytest.fixture(params=[BUSY_LOG, NO_LOG], ids=["log", "no log"])
async def store(request, tmp_path, monkeypatch):
    # The real margin for copied pages would close the log of so small a store.
    monkeypatch.setattr(LmdbSpace, "needed_bytes", lambda _space, _keys, size_bytes: size_bytes)
    monkeypatch.setattr(lmdb_space, "_STEP_BYTES", 2**18)
    engine = LmdbEngine(
        tmp_path, durability="os", map_bytes_max=STORE_BYTES, log_limits=request.param
    )
    async with nodes.running(engine=engine) as node:
        assert any(tmp_path.glob("log.*")) == (request.param is BUSY_LOG)
        yield Store(node)


@pytest.fixture
def reclaim(monkeypatch):
    """Runs one pass of the node's reclaimer to its end."""
    has_ended = asyncio.Event()

    async def sleep_until_demand(demand, _pause_s):
        has_ended.set()
        await demand.wait()

    async def run_pass(store):
        for _ in range(2):  # the first pass may have begun earlier
            has_ended.clear()
            store.space.demand.set()
            await asyncio.wait_for(has_ended.wait(), 60)

    monkeypatch.setattr(reclaimer, "wait_for_event", sleep_until_demand)
    return run_pass


@pytest.mark.parametrize("policy", ["allkeys-random", "volatile-ttl"])
@pytest.mark.parametrize("size_bytes", [pytest.param(1024, marks=pytest.mark.slow), LARGE_BYTES])
async def test_eviction_removes_at_most_twice_the_missing_bytes(reclaim, store, size_bytes, policy):
    await store.fill_to_target(size_bytes)
    missing_bytes = store.space.bytes_to_free(reclaimer.MARGIN)
    await store.set_eviction(policy)
    await reclaim(store)
    assert not store.space.is_below_target
    assert 0 < store.node.ctx.counters.evicted_keys * size_bytes <= 2 * missing_bytes


@pytest.mark.slow
async def test_eviction_keeps_up_with_writer_and_keeps_cache_filled(store):
    await store.set_eviction("allkeys-random")
    await asyncio.gather(store.fill_completely(), store.fill_completely())
    kept = len(store.keys) - store.node.ctx.counters.evicted_keys
    assert kept * LARGE_BYTES > STORE_BYTES / 2


async def test_no_live_key_is_evicted_if_expired_keys_free_enough(reclaim, store, monkeypatch):
    for _ in range(20):
        await store.put(LARGE_BYTES, ttl_s=1)
    await store.fill_to_target(LARGE_BYTES)
    monkeypatch.setattr(nodes, "STARTED_AT_MS", nodes.STARTED_AT_MS + 600_000)
    await store.set_eviction("volatile-ttl")
    await reclaim(store)
    assert not store.space.is_below_target
    assert store.node.ctx.counters.evicted_keys == 0


async def test_no_key_is_evicted_if_deletes_have_freed_enough(reclaim, store):
    await store.fill_to_target(LARGE_BYTES)
    await store.delete_oldest(20)
    await store.set_eviction("allkeys-random")
    await reclaim(store)
    assert store.node.ctx.counters.evicted_keys == 0


async def test_full_store_accepts_deletes_and_then_writes(store):
    with pytest.raises(OutOfSpace):
        await store.fill_completely()
    await store.delete_oldest(20)
    await store.put(LARGE_BYTES)


@pytest.mark.slow
async def test_backup_that_fills_the_store_does_not_empty_the_cache(reclaim, store, tmp_path):
    await store.fill_to_target(LARGE_BYTES)
    await store.set_eviction("allkeys-random")
    command = [sys.executable, "-c", HOLD_SNAPSHOT, tmp_path]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    backup = await asyncio.create_subprocess_exec(*command, **pipes)
    try:
        assert await backup.stdout.readline() == b"open\n"
        for _ in range(4):
            with pytest.raises(OutOfSpace):
                await store.fill_completely()
            await reclaim(store)
    finally:
        backup.stdin.close()
        await backup.wait()
    await reclaim(store)
    await store.put(LARGE_BYTES)
    await reclaim(store)
    held_bytes, _, _ = store.engine.size
    assert held_bytes > 0.6 * STORE_BYTES
    assert not store.engine.has_open_snapshot

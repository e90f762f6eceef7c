"""Keys and buckets of a partition, in pages."""

import random
from functools import partial

import pytest

from dynamo.core.objects.conflicts import Liveness, liveness_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from tests.unit.storage.samples import A, CommitWaiter, Opened, deleted, key, state

K = key(b"k")
SIBLINGS = Conflicts.SIBLINGS
LONG = b"k" * 600


def buckets(opened):
    """How to list its buckets, where all siblings are shown."""
    return partial(opened.store.list_buckets_page, shows_value=shows_value)


def shows_value(encoded):
    return liveness_of(encoded, SIBLINGS, 0) is Liveness.LIVE


def bucket(name):
    return key(b"k", name)[:-1]


async def with_keys(*keys):
    opened = Opened()
    for encoded in keys:
        await opened.merge(encoded, state(A, encoded[-5:]))
    return opened


def listed(scan, bucket, limit):
    """All pages one after the other."""
    found = []
    more = True
    while more:
        after = found[-1] if found else b""
        page, more = scan(7, bucket, after, limit)
        assert 0 < len(page) <= limit or (not page and not more and not found)
        found += [key for key, _ in page]
    return found


@pytest.mark.parametrize("limit", [1, 2, 3, 50])
async def test_bucket_keys_are_paginated(limit):
    names = [b"%d" % number for number in range(5)]
    long_names = [LONG, LONG + b"1", LONG + b"2"]
    mine = [key(name, b"mine") for name in names + long_names]
    others = [key(name, other) for name in names for other in (b"min", b"mine2", b"minf", b"\xff")]
    opened = await with_keys(*mine, *others)
    found = listed(opened.store.keys, bucket(b"mine"), limit)
    assert found[:5] == mine[:5]
    assert sorted(found) == sorted(mine)
    assert len(listed(opened.store.keys, b"", limit)) == len(mine) + len(others)
    assert opened.store.keys(8, b"", b"", limit) == ([], False)


async def test_listing_includes_states():
    opened = await with_keys(K)
    assert opened.store.keys(7, b"", b"", 5) == ([(K, state(A, K[-5:]))], False)


@pytest.mark.parametrize("limit", [1, 2, 50])
async def test_bucket_listing_returns_one_key_per_bucket(limit):
    names = [b"a", b"ab", b"b", b"\xff", b"\xff\xff"]
    keys = [key(b"%d" % number, name) for name in names for number in range(4)]
    opened = await with_keys(*keys)
    wanted = [key(b"0", name) for name in (b"a", b"b", b"\xff", b"ab", b"\xff\xff")]
    assert listed(buckets(opened), b"", limit) == wanted


@pytest.mark.parametrize("limit", [1, 2, 50])
async def test_bucket_listing_continues_to_first_live_key(limit):
    opened = await with_keys(key(b"3", b"a"), key(b"4", b"a"), key(b"1", b"b"))
    for number in (b"1", b"2"):
        await opened.merge(key(number, b"a"), deleted(A))
    found = listed(buckets(opened), b"", limit)
    assert found == [key(b"1", b"a"), key(b"2", b"a"), key(b"3", b"a"), key(b"1", b"b")]


async def test_last_partition_is_listed_completely():
    engine = MemoryEngine(SimulatedDisk())
    store = ObjectStore(engine, lambda key: 65535, random.Random(1))
    commit = CommitWaiter()
    store.merge(K, state(A, b"1"), commit)
    await commit.error()
    assert [key for key, _ in store.keys(65535, b"", b"", 5)[0]] == [K]
    assert [
        key for key, _ in store.list_buckets_page(65535, b"", b"", 5, lambda state: True)[0]
    ] == [K]


async def test_key_page_is_limited_by_size():
    opened = Opened(queued_bytes_max=2**30)
    body = b"v" * 2**20
    keys = [key(b"%02d" % number) for number in range(12)]
    for encoded in keys:
        await opened.merge(encoded, state(A, body))
    page, more = opened.store.keys(7, b"", b"", 1000)
    assert 4 <= len(page) < 8
    assert more
    assert listed(opened.store.keys, b"", 1000) == keys


async def test_bucket_page_is_limited_by_size():
    opened = Opened(queued_bytes_max=2**30)
    for number in range(12):
        await opened.merge(key(b"k", bucket=b"%02d" % number), state(A, b"v" * 2**20))
    page, more = buckets(opened)(7, b"", b"", 1000)
    assert 4 <= len(page) < 8
    assert more

"""Lists of keys, invalid requests, and a disk that cannot be read."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from dynamo.core.encoding.codec import decode_value, encode_siblings, encode_value
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, CodecError, Corrupted, StorageError
from dynamo.node.replica.replica import Replica
from dynamo.node.stats import Counters
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.coverage import KeysPage, ListKeys
from dynamo.rpc.messages.replicas import ReplicaGet, ReplicaPut
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import storage_key_of
from dynamo.storage.tables import Table
from tests.unit.node.contexts import replica_with
from tests.unit.storage.samples import A, key, state

LISTED = ListKeys(0, b"", b"", 10, False, "", Conflicts.SIBLINGS)


def replica() -> Replica:
    engine = MemoryEngine(SimulatedDisk())
    objects = ObjectStore(engine, lambda key: 0, random.Random(1))
    return replica_with(objects=objects, hints=HintStore(engine, lambda key: 0), partitions=8)


async def store(holder: Replica, request: ReplicaPut) -> None:
    stored: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
    holder.put(request, stored.set_result)
    assert await stored == Done()


@pytest.mark.parametrize("partition", [-1, 8, 70_000])
async def test_unknown_partition_is_rejected(partition: int) -> None:
    with pytest.raises(BadRequest):
        replica().list_keys(replace(LISTED, partition=partition))


@pytest.mark.parametrize(
    "request_",
    [
        replace(LISTED, limit=0),
        replace(LISTED, limit=1001),
        replace(LISTED, policy=7),
        replace(LISTED, stands_in_for="No Node"),
    ],
)
async def test_invalid_list_requests_are_rejected(request_: ListKeys) -> None:
    with pytest.raises(BadRequest):
        replica().list_keys(request_)


@pytest.mark.parametrize("stands_in_for", ["", "n2"])
@pytest.mark.parametrize("buckets_only", [False, True])
async def test_page_lists_live_and_deleted_keys(stands_in_for: str, *, buckets_only: bool) -> None:
    holder = replica()
    tombstone = encode_value(Value(body=b"", modified_at_ms=2, deleted=True))
    one = EMPTY.write(A, encode_value(Value(body=b"x", modified_at_ms=1)), {}, 0)
    states = {
        key(b"1"): one.write(A, tombstone, one.context(), 0),
        key(b"2"): one.write(A, tombstone, {}, 0),
        key(b"3"): one,
    }
    for name, held in states.items():
        await store(holder, ReplicaPut(name, encode_siblings(held), stands_in_for))
    request = replace(LISTED, stands_in_for=stands_in_for, buckets_only=buckets_only)
    rest = [key(b"2")] if buckets_only and not stands_in_for else [key(b"2"), key(b"3")]
    page = holder.list_keys(request)
    assert (page.keys, page.dead) == (rest, [key(b"1")])
    newest = holder.list_keys(replace(request, policy=Conflicts.LATEST))
    assert (newest.keys, newest.dead) == ([key(b"2"), key(b"3")], [key(b"1"), key(b"2")])


async def with_damaged_records(names: list[bytes], damaged: list[bytes]) -> Replica:
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    objects = ObjectStore(engine, lambda key: 0, random.Random(1))
    holder = replica_with(objects=objects, hints=HintStore(engine, lambda key: 0), partitions=8)
    for name in names:
        await store(holder, ReplicaPut(name, state(A, b"x"), ""))
    for name in damaged:
        disk.corrupt(Table.OBJECTS, storage_key_of(bytes(2), name), random.Random(1))
    return holder


@pytest.mark.parametrize("limit", [1, 2, 3, 10])
@pytest.mark.parametrize("met_before", [False, True])
@pytest.mark.parametrize("buckets_only", [False, True])
async def test_corrupt_key_is_listed_as_both_live_and_dead(
    limit: int, *, met_before: bool, buckets_only: bool
) -> None:
    """Each key has its own bucket, so that a list of buckets skips none."""
    names = [key(b"k", b"%d" % number) for number in range(6)]
    damaged = [names[number] for number in (0, 2, 3, 5)]
    holder = await with_damaged_records(names, damaged)
    request = replace(LISTED, limit=limit, buckets_only=buckets_only)
    if met_before:
        for name in damaged:
            with pytest.raises(Corrupted):
                holder.get(ReplicaGet(name, "", False))
    found: list[bytes] = []
    dead: list[bytes] = []
    for _ in range(10):
        page = holder.list_keys(request)
        assert len({*page.keys, *page.dead}) <= limit
        found += page.keys
        dead += page.dead
        if not page.last:
            break
        request = replace(request, after=page.last)
    assert (found, dead) == (names, damaged)


@pytest.mark.parametrize("buckets_only", [False, True])
async def test_listing_fails_if_corrupt_record_has_unknown_key(*, buckets_only: bool) -> None:
    names = [key(b"k" * 600), key(b"x")]
    holder = await with_damaged_records(names, names[:1])
    with pytest.raises(Corrupted):
        holder.list_keys(replace(LISTED, buckets_only=buckets_only))
    await store(holder, ReplicaPut(names[0], state(A, b"x"), ""))
    listed = holder.list_keys(LISTED)
    assert sorted(listed.keys) == sorted(names)


async def test_hints_are_paginated_by_partition() -> None:
    def partition_of(encoded: bytes) -> int:
        return encoded[-1] % 2

    engine = MemoryEngine(SimulatedDisk())
    objects = ObjectStore(engine, partition_of, random.Random(1))
    holder = replica_with(objects=objects, hints=HintStore(engine, partition_of), partitions=8)
    names = sorted(key(b"%02d" % number) for number in range(40))
    for name in names:
        await store(holder, ReplicaPut(name, state(A, b"x"), "n2"))
    found: list[bytes] = []
    page = holder.list_keys(replace(LISTED, partition=1, limit=7, stands_in_for="n2"))
    while page.last:
        assert len(page.keys) <= 7
        found += page.keys
        page = holder.list_keys(
            replace(LISTED, partition=1, limit=7, stands_in_for="n2", after=page.last)
        )
    assert found + page.keys == [name for name in names if name[-1] % 2]
    assert holder.list_keys(replace(LISTED, stands_in_for="n3")) == KeysPage([], [], b"")


@pytest.mark.parametrize("modified_at_ms", [-1, 2**53 + 1])
def test_value_with_invalid_timestamp_is_rejected(modified_at_ms: int) -> None:
    with pytest.raises(CodecError):
        decode_value(encode_value(Value(body=b"x", modified_at_ms=modified_at_ms)))


@pytest.mark.parametrize("request_", [LISTED, ReplicaGet(key(b"k"), "", False)])
async def test_disk_read_error_is_counted_and_logged(
    request_: ListKeys | ReplicaGet,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_asked: object) -> None:
        raise StorageError("page 7 cannot be read")

    engine, counters = MemoryEngine(SimulatedDisk()), Counters()
    objects = ObjectStore(engine, lambda key: 0, random.Random(1))
    holder = replica_with(
        objects=objects, hints=HintStore(engine, lambda key: 0), counters=counters, partitions=8
    )
    monkeypatch.setattr(engine, "get", fail)
    monkeypatch.setattr(engine, "scan", fail)
    with pytest.raises(StorageError):
        holder.get(request_) if isinstance(request_, ReplicaGet) else holder.list_keys(request_)
    assert counters.disk_reads_failed == 1
    assert "page 7 cannot be read" in str([vars(record) for record in caplog.records])

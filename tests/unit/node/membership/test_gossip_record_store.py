"""Gossip records on disk: stored, loaded, and stored again after a failure."""

import asyncio

import pytest

from dynamo.core.cluster.gossip_records import (
    NAME_BYTES_MAX,
    GossipRecord,
    GossipRecordRegistry,
    decode_gossip_record,
    encode_gossip_record,
)
from dynamo.errors import CommitFailed
from dynamo.node.membership import gossip_record_store as gossip_record_memory
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.storage.engine import PutRow
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table

OLD, NEW = GossipRecord(b"mn1", b"1", b"old"), GossipRecord(b"mn1", b"2", b"new")


async def test_newest_records_are_loaded_after_restart() -> None:
    disk = SimulatedDisk()
    registry = GossipRecordRegistry([OLD, GossipRecord(b"mn2", b"1", b"x")])
    memory = GossipRecordStore(MemoryEngine(disk), registry)
    memory.save_in_background(b"mn2")
    registry.merge(NEW)
    await memory.save_durably(b"mn1")
    loaded = GossipRecordStore(MemoryEngine(disk), GossipRecordRegistry()).load()
    assert sorted(loaded) == [NEW, GossipRecord(b"mn2", b"1", b"x")]


async def test_write_stores_record_that_is_not_in_registry() -> None:
    disk = SimulatedDisk()
    memory = GossipRecordStore(MemoryEngine(disk), GossipRecordRegistry([OLD]))
    await memory.write(NEW)
    assert GossipRecordStore(MemoryEngine(disk), GossipRecordRegistry()).load() == [NEW]


async def test_load_skips_malformed_record() -> None:
    disk = SimulatedDisk()
    memory = GossipRecordStore(MemoryEngine(disk), GossipRecordRegistry([NEW]))
    await memory.save_durably(b"mn1")
    disk.apply(PutRow(Table.META, b"fact:broken", b"\xc1"))
    assert GossipRecordStore(MemoryEngine(disk), GossipRecordRegistry()).load() == [NEW]


async def test_save_durably_raises_if_commit_fails() -> None:
    engine = MemoryEngine(SimulatedDisk())
    engine.fail_next_commit(CommitFault.FULL)
    with pytest.raises(CommitFailed):
        await GossipRecordStore(engine, GossipRecordRegistry([NEW])).save_durably(b"mn1")


async def test_failed_background_save_is_retried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gossip_record_memory, "RETRY_S", 0.001)
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    memory = GossipRecordStore(
        engine, GossipRecordRegistry([OLD, GossipRecord(b"mn2", b"1", b"x")])
    )
    engine.fail_next_commit(CommitFault.FULL)
    memory.save_in_background(b"mn1")
    async with asyncio.timeout(5):
        await memory.retry_unsaved_gossip_records()
        await memory.save_durably(b"mn2")
    assert sorted(memory.load()) == [OLD, GossipRecord(b"mn2", b"1", b"x")]


async def test_longest_valid_record_name_can_be_stored() -> None:
    name = b"?" * NAME_BYTES_MAX
    assert decode_gossip_record(encode_gossip_record(GossipRecord(name, b"1", b"x"))).name == name
    memory = GossipRecordStore(
        MemoryEngine(SimulatedDisk()), GossipRecordRegistry([GossipRecord(name, b"1", b"x")])
    )
    await memory.save_durably(name)
    assert [record.name for record in memory.load()] == [name]

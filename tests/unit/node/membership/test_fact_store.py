"""Facts on disk: stored, loaded, and stored again after a failure."""

import asyncio

import pytest

from dynamo.core.cluster.facts import NAME_BYTES_MAX, Fact, FactRegistry, decode_fact, encode_fact
from dynamo.errors import CommitFailed
from dynamo.node.membership import fact_store as fact_memory
from dynamo.node.membership.fact_store import FactStore
from dynamo.storage.engine import PutRow
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table

OLD, NEW = Fact(b"mn1", b"1", b"old"), Fact(b"mn1", b"2", b"new")


async def test_newest_records_are_loaded_after_restart() -> None:
    disk = SimulatedDisk()
    registry = FactRegistry([OLD, Fact(b"mn2", b"1", b"x")])
    memory = FactStore(MemoryEngine(disk), registry)
    memory.save_in_background(b"mn2")
    registry.merge(NEW)
    await memory.save_durably(b"mn1")
    loaded = FactStore(MemoryEngine(disk), FactRegistry()).load()
    assert sorted(loaded) == [NEW, Fact(b"mn2", b"1", b"x")]


async def test_write_stores_record_that_is_not_in_registry() -> None:
    disk = SimulatedDisk()
    memory = FactStore(MemoryEngine(disk), FactRegistry([OLD]))
    await memory.write(NEW)
    assert FactStore(MemoryEngine(disk), FactRegistry()).load() == [NEW]


async def test_load_skips_malformed_record() -> None:
    disk = SimulatedDisk()
    memory = FactStore(MemoryEngine(disk), FactRegistry([NEW]))
    await memory.save_durably(b"mn1")
    disk.apply(PutRow(Table.META, b"fact:broken", b"\xc1"))
    assert FactStore(MemoryEngine(disk), FactRegistry()).load() == [NEW]


async def test_save_durably_raises_if_commit_fails() -> None:
    engine = MemoryEngine(SimulatedDisk())
    engine.fail_next_commit(CommitFault.FULL)
    with pytest.raises(CommitFailed):
        await FactStore(engine, FactRegistry([NEW])).save_durably(b"mn1")


async def test_failed_background_save_is_retried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fact_memory, "RETRY_S", 0.001)
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    memory = FactStore(engine, FactRegistry([OLD, Fact(b"mn2", b"1", b"x")]))
    engine.fail_next_commit(CommitFault.FULL)
    memory.save_in_background(b"mn1")
    async with asyncio.timeout(5):
        await memory.retry_unsaved_facts()
        await memory.save_durably(b"mn2")
    assert sorted(memory.load()) == [OLD, Fact(b"mn2", b"1", b"x")]


async def test_longest_valid_record_name_can_be_stored() -> None:
    name = b"?" * NAME_BYTES_MAX
    assert decode_fact(encode_fact(Fact(name, b"1", b"x"))).name == name
    memory = FactStore(MemoryEngine(SimulatedDisk()), FactRegistry([Fact(name, b"1", b"x")]))
    await memory.save_durably(name)
    assert [fact.name for fact in memory.load()] == [name]

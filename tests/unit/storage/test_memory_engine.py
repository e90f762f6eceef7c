"""Features of the simulated engine: delays, crashes and injected faults."""

import asyncio
import random

import pytest

from dynamo.errors import CommitFailed, Corrupted, NoDiskSpace
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.records import seal, unseal
from dynamo.storage.tables import Table
from tests.unit.storage.engines import committed

pytestmark = pytest.mark.core

OBJECTS = Table.OBJECTS

K1, K2, K3 = (PutRow(OBJECTS, b"%d" % number, b"v") for number in (1, 2, 3))


def stored(disk):
    return [key for key, _ in disk.scan(OBJECTS, b"", None, 100)]


async def test_commits_during_delay_form_next_group():
    delays = iter([0.002, 0.001])
    disk = SimulatedDisk()
    engine = MemoryEngine(disk, delay_s=lambda: next(delays))
    seen = []
    engine.commit([K1], lambda error: seen.append(stored(disk)))
    engine.commit([K2], lambda error: seen.append(stored(disk)))
    await asyncio.sleep(0)
    assert await committed(engine, K3) is None
    assert seen == [[b"1", b"2"]] * 2
    assert stored(disk) == [b"1", b"2", b"3"]
    assert next(delays, None) is None


async def test_crash_drops_pending_commits_without_callbacks():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    await committed(engine, K1)
    results = []
    engine.commit([K2], results.append)
    engine.crash()
    reopened = MemoryEngine(disk)
    assert await committed(reopened, K3) is None
    assert results == []
    assert stored(disk) == [b"1", b"3"]


async def test_crash_during_commit_delay_loses_group():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk, delay_s=lambda: 0.001)
    results = []
    engine.commit([K1], results.append)
    await asyncio.sleep(0)  # the group is under way
    engine.commit([K2], results.append)
    engine.crash()
    await committed(MemoryEngine(disk, delay_s=lambda: 0.002), K3)
    assert results == []
    assert stored(disk) == [b"3"]


@pytest.mark.parametrize(
    ("survivors", "kept"),
    [(0, []), (1, [b"1"]), (2, [b"2", b"3"]), (3, [b"2", b"3"])],
)
async def test_crash_keeps_given_number_of_pending_batches(survivors, kept):
    disk = SimulatedDisk()
    engine = MemoryEngine(disk, delay_s=lambda: 60.0)
    results = []
    engine.commit([K1], results.append)
    engine.commit([DeleteRow(OBJECTS, K1.key), K2, K3], results.append)
    assert engine.pending_commit_count == 0
    await asyncio.sleep(0)
    engine.commit([PutRow(OBJECTS, b"of the next group", b"v")], results.append)
    assert engine.pending_commit_count == 2
    engine.crash(survivors)
    assert results == []
    assert stored(disk) == kept


async def test_acknowledged_commits_are_not_pending():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    await committed(engine, K1)
    await committed(engine, DeleteRow(OBJECTS, K1.key))
    assert engine.pending_commit_count == 0
    engine.crash(survivors=2)
    assert stored(disk) == []


async def test_only_group_with_failed_flush_may_survive_crash():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    engine.fail_next_commit(CommitFault.FLUSH)
    assert await committed(engine, K1) is not None
    assert await committed(engine, K2) is not None
    assert stored(disk) == []
    engine.crash(survivors=2)
    assert stored(disk) == [b"1"]


async def test_injected_disk_full_fault_fails_only_one_batch():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    engine.fail_next_commit(CommitFault.FULL)
    results = await asyncio.gather(committed(engine, K1), committed(engine, K2))
    assert isinstance(results[0], CommitFailed)
    assert results[1] is None
    assert stored(disk) == [b"2"]


async def test_failed_flush_fails_whole_group():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    results = []
    engine.commit([K1], results.append)
    engine.fail_next_commit(CommitFault.FULL)
    engine.fail_next_commit(CommitFault.FLUSH)
    engine.commit([K2], results.append)
    await committed(engine, K3)
    assert [type(error) for error in results] == [CommitFailed, CommitFailed]
    assert stored(disk) == []


async def test_simulated_disk_supports_backup_and_wipe():
    disk = SimulatedDisk()
    await committed(MemoryEngine(disk), K1)
    backup = disk.copy()
    await committed(MemoryEngine(disk), K2)
    assert stored(backup) == [b"1"]
    assert backup.get(OBJECTS, b"2") is None
    disk.restore(backup)
    await committed(MemoryEngine(disk), K3)
    assert stored(disk) == [b"1", b"3"]
    assert stored(backup) == [b"1"]
    disk.wipe()
    assert stored(disk) == []
    assert disk.get(OBJECTS, b"1") is None


async def test_exhausted_disk_rejects_batches_until_space_is_freed():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    await committed(engine, K1)
    disk.exhausted = True
    results = await asyncio.gather(
        committed(engine, K2), committed(engine, DeleteRow(OBJECTS, K1.key))
    )
    assert [type(error) for error in results] == [NoDiskSpace] * 2
    assert engine.failure is None
    assert stored(disk) == [b"1"]
    disk.exhausted = False
    assert await committed(engine, K3) is None
    assert stored(disk) == [b"1", b"3"]


async def test_no_pending_batch_survives_crash_on_full_disk():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk, delay_s=lambda: 60.0)
    engine.commit([K1], lambda error: None)
    await asyncio.sleep(0)
    disk.full = True
    engine.crash(survivors=1)
    assert stored(disk) == []


async def test_lost_fsyncs_drop_acknowledged_commits_on_power_cut():
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    await committed(engine, K1)
    disk.start_losing_fsyncs()
    assert await committed(engine, K2) is None
    disk.start_losing_fsyncs()  # it lies already: what it has kept is of before
    assert await committed(engine, DeleteRow(OBJECTS, K1.key)) is None
    assert stored(disk) == [b"2"]
    engine.crash()
    disk.lose_unsynced_commits()
    assert stored(disk) == [b"1"]
    await committed(MemoryEngine(disk), K3)
    disk.lose_unsynced_commits()  # honest again
    assert stored(disk) == [b"1", b"3"]


async def test_wipe_persists_despite_lost_fsyncs():
    disk = SimulatedDisk()
    await committed(MemoryEngine(disk), K1)
    disk.start_losing_fsyncs()
    disk.wipe()
    disk.lose_unsynced_commits()
    assert stored(disk) == []


def test_record_checksum_detects_flipped_bit():
    rng = random.Random(1)
    for _ in range(200):
        disk = SimulatedDisk()
        disk.apply(PutRow(OBJECTS, b"place", seal(b"place", b"place", b"payload")))
        disk.corrupt(OBJECTS, b"place", rng)
        record = disk.get(OBJECTS, b"place")
        assert record is not None
        with pytest.raises(Corrupted):
            unseal(b"place", 0, record)

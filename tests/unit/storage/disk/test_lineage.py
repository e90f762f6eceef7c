"""The lineage file, which records each process start durably."""

import asyncio
import json
from dataclasses import replace

import pytest

from dynamo.core.cluster.lineage import ID_BYTES, START_BYTES, LineagePoint
from dynamo.errors import StartupError, StorageError
from dynamo.storage.disk.lineage import (
    LINEAGE_FILE,
    LineageFile,
    MemoryLineageStore,
    detached_lineage,
    record_process_start,
)

pytestmark = pytest.mark.core

DRAWN = bytes(range(START_BYTES))


class FullDisk(MemoryLineageStore):
    def write(self, lineage):
        raise StorageError("no space left")


def test_each_process_start_is_recorded(tmp_path):
    first = record_process_start(LineageFile(tmp_path), DRAWN)
    second = record_process_start(LineageFile(tmp_path), DRAWN[::-1])
    assert LineageFile(tmp_path).read() == second
    assert second.directory == first.directory
    assert not second.lacks_process_start(first.last_start)
    assert first.lacks_process_start(second.last_start)


def test_detached_lineage_round_trips(tmp_path):
    store = LineageFile(tmp_path)
    for original in (None, record_process_start(MemoryLineageStore(), DRAWN)):
        lineage = detached_lineage(original, bytes(ID_BYTES))
        store.write(lineage)
        assert store.read() == lineage


async def test_lineage_persists_and_pending_async_save_does_not_overwrite_later_write(tmp_path):
    store = LineageFile(tmp_path)
    ticked = replace(
        record_process_start(store, DRAWN).with_run_counter_raised(),
        seen={"n2": LineagePoint(DRAWN, 7)},
    )
    await store.write_async(ticked)
    assert store.read() == ticked
    saving = asyncio.create_task(store.write_async(ticked.with_run_counter_raised()))
    await asyncio.sleep(0)
    store.write(refused := replace(ticked, shut_out="it is old"))
    await saving
    assert store.read() == refused == record_process_start(store, DRAWN[::-1])


def test_file_from_earlier_release_is_readable(tmp_path):
    fields = {"directory": "01" * 8, "originals": [], "starts": ["02" * 8], "knows_originals": 0}
    (tmp_path / LINEAGE_FILE).write_text(json.dumps(fields))
    assert not record_process_start(LineageFile(tmp_path), DRAWN).is_behind(
        LineagePoint(b"\1" * 8 + b"\2" * 8, 99)
    )


def test_startup_on_full_disk_reuses_previous_lineage():
    before = record_process_start(MemoryLineageStore(), DRAWN)
    assert record_process_start(FullDisk(before), DRAWN[::-1]) == before
    with pytest.raises(StartupError):
        record_process_start(FullDisk(), DRAWN)


@pytest.mark.parametrize(
    "content", [b"", b"[]", b"{}", b'{"directory": 1}', b'{"directory": "xy"}', b"\xff"]
)
def test_corrupt_file_error_includes_path(tmp_path, content):
    file = tmp_path / LINEAGE_FILE
    file.write_bytes(content)
    with pytest.raises(StartupError, match=str(file)):
        LineageFile(tmp_path).read()
    file.unlink()
    assert LineageFile(tmp_path).read() is None

"""A store fails once its files are deleted, and errors explain how to empty a directory safely."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from dynamo.errors import CommitFailed, StartupError
from dynamo.storage.disk.directory import DataDirectory
from dynamo.storage.disk.emptying import explain_how_to_empty
from dynamo.storage.disk.lmdb_check import DATA_FILE, REMEDY
from dynamo.storage.disk.lmdb_compact import compact_store
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.log.log_files import LOG_FILES
from dynamo.storage.disk.log.logged_store import LogLimits
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from tests.unit.storage.engines import committed

pytestmark = pytest.mark.core

LIMITS = LogLimits(bytes_max=2**16, keys_max=100, rest_s=0.005)
ROW = PutRow(Table.OBJECTS, b"k", b"v")


@asynccontextmanager
async def store_in_use(path):
    path.mkdir(exist_ok=True)
    engine = LmdbEngine(path, log_limits=LIMITS)
    try:
        assert await committed(engine, ROW) is None
        yield engine
    finally:
        await engine.close()


async def commit_after_next_check(engine):
    await asyncio.sleep(2 * LIMITS.rest_s)  # timers fire in order, however slow the machine is
    return await committed(engine, ROW)


@pytest.mark.parametrize("name", [DATA_FILE, *LOG_FILES])
@pytest.mark.parametrize("is_replaced", [False, True])
async def test_store_fails_if_a_file_is_deleted(tmp_path, name, is_replaced):
    async with store_in_use(tmp_path) as engine:
        (tmp_path / name).unlink()
        if is_replaced:
            (tmp_path / name).touch()
        assert isinstance(await commit_after_next_check(engine), CommitFailed)
        assert str(tmp_path) in str(engine.failure)


async def test_store_works_after_renaming_and_compaction(tmp_path):
    async with store_in_use(tmp_path / "old") as engine:
        renamed = (tmp_path / "old").rename(tmp_path / "new")
        assert await commit_after_next_check(engine) is None
    compact_store(renamed)
    async with store_in_use(renamed) as engine:
        assert await commit_after_next_check(engine) is None


async def test_store_works_on_a_file_system_without_link_counts(tmp_path, monkeypatch):
    monkeypatch.setattr("dynamo.storage.disk.lmdb_store.is_unlinked", lambda _: True)
    async with store_in_use(tmp_path) as engine:
        assert await commit_after_next_check(engine) is None


def explained(message, directory):
    with pytest.raises(StartupError) as raised, explain_how_to_empty(directory):
        raise StartupError(message)
    return str(raised.value)


def test_advice_to_empty_a_directory_spares_the_other_nodes(tmp_path):
    second = tmp_path / "processes" / "2"
    second.mkdir(parents=True)
    assert f"everything in {tmp_path} except processes/" in explained(REMEDY, tmp_path)
    assert explained(REMEDY, second).endswith(f"everything in {second}")


def test_directory_of_another_program_is_never_to_be_emptied(tmp_path):
    (tmp_path / "photo.jpg").touch()
    with pytest.raises(StartupError) as raised:
        DataDirectory(tmp_path, cluster="c", node_id="n1", partitions=8)
    assert explained(str(raised.value), tmp_path) == str(raised.value)

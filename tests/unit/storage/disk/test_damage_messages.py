"""Everything that opens a damaged store reports the damage and a remedy."""

import mmap
import os
import subprocess
import sys
from contextlib import closing

import pytest

from dynamo.core.ids import NodeId
from dynamo.errors import StartupError, StorageError
from dynamo.storage.disk.directory import DataDirectory
from dynamo.storage.disk.lmdb_check import DATA_FILE, REMEDY, REMEDY_IN_MANUAL
from dynamo.storage.disk.lmdb_compact import compact_store
from dynamo.storage.disk.lmdb_copy import LmdbSnapshot
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_files import create_store
from tests.unit.old_data.directories import convert

pytestmark = pytest.mark.core

HEADER_BYTES = 2 * mmap.PAGESIZE
DAMAGES = {
    "header": lambda data: bytes(HEADER_BYTES) + data[HEADER_BYTES:],
    "pages": lambda data: data[:HEADER_BYTES].ljust(len(data), b"\0"),
    "truncated": lambda data: data[:100],
}
OPENERS = {
    "conversion": convert,
    "engine": lambda directory: LmdbEngine(
        directory.engine_path, durability="os", map_bytes_max=2**26
    ),
    "backup": lambda directory: LmdbSnapshot(directory.engine_path, compact=False),
    "compact": lambda directory: compact_store(directory.engine_path),
}


@pytest.fixture
def directory(tmp_path):
    with closing(DataDirectory(tmp_path, cluster="c", node_id=NodeId("a"), partitions=8)) as opened:
        create_store(opened.engine_path)
        yield opened


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("opener", OPENERS)
async def test_damage_is_reported_with_a_remedy(directory, opener, damage):
    file = directory.engine_path / DATA_FILE
    file.write_bytes(DAMAGES[damage](file.read_bytes()))
    with pytest.raises((StartupError, StorageError)) as raised:
        await OPENERS[opener](directory)  # only the conversion gets as far as the await
    assert str(raised.value).startswith(f"{file} is damaged: ")
    assert str(raised.value).endswith((REMEDY, REMEDY_IN_MANUAL))


@pytest.mark.slow
def test_backup_of_a_store_with_missing_pages_gives_a_remedy(directory, tmp_path_factory):
    os.truncate(directory.engine_path / DATA_FILE, HEADER_BYTES)
    copy = tmp_path_factory.mktemp("copy")
    # Reading a missing page raises SIGBUS, which ends the process.
    command = [sys.executable, "-m", "dynamo", "backup", copy, "--data-dir", directory.path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, list(copy.iterdir())) == (1, [])
    [message] = done.stderr.splitlines()
    assert "is damaged" in message
    assert message.endswith(REMEDY_IN_MANUAL)


async def test_other_error_is_reported_as_neither_damage_nor_a_conversion(directory):
    (directory.engine_path / DATA_FILE).unlink()
    (directory.engine_path / DATA_FILE).mkdir()
    (directory.engine_path / DATA_FILE / "entry").touch()
    with pytest.raises(StartupError, match=r"^cannot open the store") as raised:
        await convert(directory)
    assert REMEDY not in str(raised.value)


async def test_store_of_an_unknown_lmdb_version_gets_no_advice_to_delete_it(directory):
    with (directory.engine_path / DATA_FILE).open("r+b") as file:
        file.seek(20)  # the version field of the first header
        file.write(b"\x55")
    with pytest.raises(StartupError, match=r"^cannot open the store") as raised:
        await convert(directory)
    assert REMEDY not in str(raised.value)

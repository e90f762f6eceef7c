"""`dynamo disk` assigns each byte of a data directory to one kind of content."""

import json
import os
import subprocess

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.storage.disk.directory import DataDirectory
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table
from tests.unit.storage.engines import NO_LOG, committed

pytestmark = pytest.mark.slow

ROWS = [
    PutRow(Table.OBJECTS, b"kept", bytes(9996)),
    PutRow(Table.CHUNKS, b"part", bytes(996)),
    PutRow(Table.OBJECTS, b"dead", bytes(46)),
    PutRow(Table.TOMBSTONES, b"dead", bytes(6)),
    PutRow(Table.TOMBSTONES, b"lost", bytes(6)),
    PutRow(Table.HINTS, b"hint", bytes(296)),
    PutRow(Table.TERMS, b"term", bytes(396)),
    PutRow(Table.TREES, b"leaf", bytes(496)),
]


def disk(path, *options):
    return CliRunner().invoke(main, ["disk", "--data-dir", str(path), *options])


def sizes_in(path):
    """The report, after checking that it adds up to the result of `du`."""
    sizes = json.loads(disk(path, "--json").output)
    kibibytes = int(subprocess.check_output(["du", "-sk", path]).split()[0])
    parts = [size for name, size in sizes.items() if name not in ("nodes", "total_bytes")]
    assert sum(parts) == sizes["total_bytes"] == pytest.approx(1024 * kibibytes, abs=1023)
    return sizes


async def make_node(path):
    directory = DataDirectory(path, cluster="shop", node_id="a", partitions=64)
    engine = LmdbEngine(directory.engine_path, log_limits=NO_LOG)
    await committed(engine, PutRow(Table.OBJECTS, b"gone", os.urandom(10**6)), *ROWS)
    await committed(engine, DeleteRow(Table.OBJECTS, b"gone"))
    await engine.close()
    directory.close()


async def test_rows_and_files_are_assigned_to_their_content(tmp_path):
    await make_node(tmp_path)
    (tmp_path / "log.0").write_bytes(os.urandom(10**5))  # not in the store, so not its log
    os.link(tmp_path / "log.0", tmp_path / "link")
    sizes = sizes_in(tmp_path)
    exact = {"values": 11_000, "tombstones": 70, "hints": 300, "indexes": 400, "hash_trees": 500}
    assert {name: sizes[f"{name}_bytes"] for name in exact} == exact
    assert sizes["free_pages_bytes"] > 10**6
    assert sizes["other_files_bytes"] > 10**5
    assert sizes["log_bytes"] == 0


async def test_compaction_frees_the_free_pages(tmp_path):
    await make_node(tmp_path)
    CliRunner().invoke(main, ["compact", "--data-dir", str(tmp_path)])
    files = sorted(tmp_path.rglob("*"))
    assert sizes_in(tmp_path)["free_pages_bytes"] < 10**5
    assert sorted(tmp_path.rglob("*")) == files


async def test_nodes_of_further_processes_are_included(tmp_path):
    await make_node(tmp_path)
    await make_node(tmp_path / "processes/2")
    sizes = sizes_in(tmp_path)
    assert (sizes["nodes"], sizes["values_bytes"]) == (2, 22_000)
    assert "22.0 kB" in disk(tmp_path).output


def test_directory_without_a_node_is_rejected(tmp_path):
    result = disk(tmp_path)
    assert (result.exit_code, "specify a node's data_dir" in result.output) == (1, True)

"""Whose data directory it is, and what stands in the way."""

import json
import os
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from dynamo.core.cluster.lineage import OF_FORMAT_2
from dynamo.core.ids import NodeId
from dynamo.errors import StartupError
from dynamo.storage.disk.directory import FORMAT_VERSION, DataDirectory
from dynamo.storage.disk.lineage import LineageFile, detached_lineage
from dynamo.storage.disk.migration import OLD_TABLE
from dynamo.storage.records import seal
from dynamo.storage.tables import Table

A = NodeId("a")


def opened(path, *, cluster="shop", node_id=A, partitions=64):
    return DataDirectory(path, cluster=cluster, node_id=node_id, partitions=partitions)


def refusal(path, **other):
    with pytest.raises(StartupError) as refused:
        opened(path, **other)  # type: ignore[arg-type]
    assert str(path) in str(refused.value)
    return str(refused.value)


def test_a_missing_directory_is_made_with_its_parents(tmp_path):
    directory = opened(tmp_path / "var" / "data")
    assert directory.path == tmp_path / "var" / "data"
    assert directory.engine_path.is_dir()
    directory.close()


def test_its_own_node_opens_it_again(tmp_path):
    opened(tmp_path).close()
    opened(tmp_path).close()


def test_a_second_opening_is_refused_until_the_first_ends(tmp_path):
    first = opened(tmp_path)
    assert str(os.getpid()) in refusal(tmp_path)
    first.close()
    opened(tmp_path).close()


@pytest.mark.slow
def test_the_lock_of_a_process_ends_with_it(tmp_path):
    program = (
        "import pathlib, sys; from dynamo.storage.disk.directory import DataDirectory;"
        "DataDirectory(pathlib.Path(sys.argv[1]), cluster='shop', node_id='a', partitions=64);"
        "print('open', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"open\n"
        assert f"({holder.pid})" in refusal(tmp_path)
        holder.kill()
    opened(tmp_path).close()


@pytest.mark.parametrize(
    ("other", "needed", "got"),
    [
        ({"node_id": NodeId("b")}, "'a'", "'b'"),
        ({"cluster": "bank"}, "'shop'", "'bank'"),
        ({"partitions": 128}, "64", "128"),
    ],
)
def test_data_of_another_owner_is_refused(tmp_path, other, needed, got):
    opened(tmp_path).close()
    said = refusal(tmp_path, **other)
    assert needed in said
    assert got in said


def test_a_refused_directory_is_not_left_locked(tmp_path):
    opened(tmp_path).close()
    refusal(tmp_path, cluster="bank")
    opened(tmp_path).close()


def test_foreign_files_are_refused_and_left_alone(tmp_path):
    (tmp_path / "thesis.tex").write_text("chapter one")
    assert "thesis.tex" in refusal(tmp_path)
    assert [file.name for file in tmp_path.iterdir()] == ["thesis.tex"]


def test_a_fresh_file_system_and_a_first_start_cut_off_are_empty(tmp_path):
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "lock").write_text("12\n")
    (tmp_path / "format.json.new").write_text("{")
    opened(tmp_path).close()


def test_a_newer_format_is_refused(tmp_path):
    opened(tmp_path).close()
    file = tmp_path / "format.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), "format": 99}))
    assert "99" in refusal(tmp_path)


def test_a_directory_keeps_the_format_of_the_last_release_until_its_level_is_raised(tmp_path):
    def started():
        directory = opened(tmp_path)
        directory.migrate(map_bytes_max=2**24)
        directory.close()
        return directory, json.loads((tmp_path / "format.json").read_text())["format"]

    directory, version = started()
    assert (directory.level, version) == (1, 6)
    directory.raise_level(2)
    directory, version = started()
    assert (directory.level, version) == (2, 7)


def test_a_directory_of_format_10_gets_format_11_only_with_level_6(tmp_path):
    file = of_format(tmp_path, 10)
    directory = opened(tmp_path)
    directory.migrate(map_bytes_max=2**24)
    assert (directory.level, json.loads(file.read_text())["format"]) == (5, 10)
    directory.raise_level(6)
    directory.close()
    directory = opened(tmp_path)
    directory.close()
    assert (directory.level, json.loads(file.read_text())["format"]) == (6, 11)


def of_format(path, version):
    """Make the data directory one of an older format; returns its format file."""
    opened(path).close()
    file = path / "format.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), "format": version}))
    return file


def migrate(path):
    directory = opened(path)
    try:
        directory.migrate(map_bytes_max=2**20)
    finally:
        directory.close()


@pytest.mark.parametrize("version", [2, 3])
def test_an_older_format_is_refused_to_others_and_made_todays(tmp_path, version):
    file = of_format(tmp_path, version)
    refusal(tmp_path, cluster="bank")
    assert json.loads(file.read_text())["format"] == version
    migrate(tmp_path)
    assert json.loads(file.read_text())["format"] == FORMAT_VERSION


def test_older_programs_refuse_a_directory_of_which_a_part_is_converted(tmp_path):
    file = of_format(tmp_path, 3)
    (tmp_path / "engine" / "data.mdb").write_bytes(b"no store" * 1000)
    with pytest.raises(StartupError):
        migrate(tmp_path)
    assert json.loads(file.read_text())["format"] == FORMAT_VERSION


def test_hints_that_an_interrupted_start_or_a_backup_left_are_moved_at_the_next_start(tmp_path):
    opened(tmp_path).close()
    store = tmp_path / "engine"
    with lmdb.open(str(store), map_size=2**20, max_dbs=len(Table)) as env:
        old = env.open_db(OLD_TABLE)
        with env.begin(old, write=True) as writing:
            writing.put(b"\x02n1key", b"an unreadable hint")
    migrate(tmp_path)
    with (
        lmdb.open(str(store), map_size=2**20, max_dbs=len(Table)) as env,
        pytest.raises(lmdb.NotFoundError),
    ):
        env.open_db(OLD_TABLE, create=False)


def test_a_store_that_needs_more_than_its_limit_names_the_setting(tmp_path):
    opened(tmp_path).close()
    with lmdb.open(str(tmp_path / "engine"), map_size=2**24, max_dbs=len(Table)) as env:
        old = env.open_db(OLD_TABLE)
        with env.begin(old, write=True) as writing:
            for number in range(900):
                storage_key = b"\x02n1%04d" % number
                writing.put(storage_key, seal(storage_key, b"", bytes(1000)))
    with pytest.raises(StartupError, match="map_bytes_max"):
        migrate(tmp_path)


def test_data_of_format_2_and_its_copies_have_one_lineage(tmp_path):
    of_format(tmp_path, 2)
    migrate(tmp_path)
    assert LineageFile(tmp_path).read() == OF_FORMAT_2


def test_a_copy_of_format_2_may_be_detached_before_a_node_opens_it(tmp_path):
    of_format(tmp_path, 2)
    lineage = detached_lineage(None, b"detached")
    LineageFile(tmp_path).write(lineage)
    migrate(tmp_path)
    assert LineageFile(tmp_path).read() == lineage


@pytest.mark.parametrize("content", ["{", "[]", '{"what": "data of something else"}', ""])
def test_a_format_file_of_something_else_is_refused(tmp_path, content):
    (tmp_path / "format.json").write_text(content)
    refusal(tmp_path)


def test_a_file_in_the_way_is_named(tmp_path):
    (tmp_path / "data").write_text("")
    refusal(tmp_path / "data")
    (tmp_path / "above").write_text("")
    refusal(tmp_path / "above" / "data")


@pytest.mark.linux
def test_a_place_where_nothing_can_be_made_is_refused():
    # Nobody can make directories here, root included.
    refusal(Path("/proc/self/data"))


def test_a_directory_that_cannot_be_written_is_refused(tmp_path):
    (tmp_path / "lock").mkdir()
    assert str(tmp_path / "lock") in refusal(tmp_path)

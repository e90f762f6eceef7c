"""The directory of a local cluster: its lock, its marker and its data."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from dynamo.commands.samples import read_sample
from dynamo.core.ids import NodeId
from dynamo.errors import StartupError
from dynamo.local.cluster_directory import DATA, HISTORY, MARKER, SHARED, ClusterDirectory
from dynamo.settings.toml_files import load_shared
from dynamo.storage.disk.directory import DataDirectory


def made_before(path: Path, nodes: int) -> None:
    directory = ClusterDirectory(path, nodes=nodes, fresh=False)
    for number in range(1, nodes + 1):
        home = directory.node_directory(NodeId(f"n{number}"))
        (home / DATA).mkdir()
        (home / "kept").touch()
    directory.close()


def refusal(path: Path, *, nodes: int | None = None, fresh: bool = False) -> str:
    with pytest.raises(StartupError) as caught:
        ClusterDirectory(path, nodes=nodes, fresh=fresh)
    assert "\n" not in str(caught.value)
    return str(caught.value)


def nodes_of(path: Path, *, nodes: int | None = None, fresh: bool = False) -> int:
    directory = ClusterDirectory(path, nodes=nodes, fresh=fresh)
    directory.close()
    return directory.node_count


def test_new_directory_defaults_to_five_nodes(tmp_path: Path) -> None:
    assert nodes_of(tmp_path / "new") == 5


def test_empty_directory_is_accepted(tmp_path: Path) -> None:
    assert nodes_of(tmp_path, nodes=2) == 2
    assert (tmp_path / MARKER).exists()


def test_existing_directory_keeps_node_count(tmp_path: Path) -> None:
    made_before(tmp_path, 3)
    assert nodes_of(tmp_path) == 3


def opened(path, nodes=None, *, fresh=False):
    return closing(ClusterDirectory(path, nodes=nodes, fresh=fresh))


def test_fewer_nodes_error_suggests_leave_command(tmp_path):
    made_before(tmp_path, 5)
    assert "dynamo cluster change --leave n4,n5" in refusal(tmp_path, nodes=3)
    assert (tmp_path / "n5" / "kept").exists()


def test_grown_cluster_keeps_founder_count(tmp_path):
    made_before(tmp_path, 2)
    with opened(tmp_path, 4) as directory:
        assert not directory.is_new
        for node in directory.node_ids:
            directory.node_directory(node)
    with opened(tmp_path) as directory:
        assert (directory.node_count, directory.founder_count) == (4, 2)


def test_removed_node_names_are_not_reused(tmp_path):
    made_before(tmp_path, 5)
    with opened(tmp_path) as directory:
        directory.record_removed_nodes(["n1", "n3", "n5", "started-by-hand"])
    shutil.rmtree(tmp_path / "n5")
    assert nodes_of(tmp_path) == 2
    assert "--leave n4`" in refusal(tmp_path, nodes=1)
    with opened(tmp_path, 3) as directory:
        assert directory.node_ids == ["n2", "n4", "n6"]
    with opened(tmp_path, 2, fresh=True) as directory:
        assert (directory.node_ids, directory.founder_count) == (["n1", "n2"], 2)
    assert not (tmp_path / HISTORY).exists()


@pytest.mark.parametrize(
    "content", [b"", b"[]", b'{"founders": 0}', b'{"founders": 1, "removed": ["\xff", "x"]}']
)
def test_corrupt_history_is_reported(tmp_path, content):
    made_before(tmp_path, 2)
    (tmp_path / HISTORY).write_bytes(content)
    assert HISTORY in refusal(tmp_path)


def test_node_count_can_change_until_data_is_written(tmp_path: Path) -> None:
    directory = ClusterDirectory(tmp_path, nodes=3, fresh=False)
    for number in (1, 2, 3):
        directory.node_directory(NodeId(f"n{number}"))
    directory.close()
    assert nodes_of(tmp_path, nodes=2) == 2
    made_before(tmp_path, 2)
    assert nodes_of(tmp_path) == 2


def test_cluster_mismatch_error_shows_expected_settings(tmp_path: Path) -> None:
    made_before(tmp_path, 1)
    DataDirectory(
        tmp_path / "n1" / DATA, cluster="local", node_id=NodeId("n1"), partitions=64
    ).close()
    directory = ClusterDirectory(tmp_path, nodes=None, fresh=False)
    directory.require_same_cluster("local", 64)
    with pytest.raises(StartupError, match='name = "local"'):
        directory.require_same_cluster("dynamo", 64)
    with pytest.raises(StartupError, match="partitions = 64"):
        directory.require_same_cluster("local", 256)
    directory.close()


def test_running_node_error_includes_pid(tmp_path: Path) -> None:
    made_before(tmp_path, 1)
    directory = ClusterDirectory(tmp_path, nodes=None, fresh=False)
    data = DataDirectory(tmp_path / "n1" / DATA, cluster="c", node_id=NodeId("n1"), partitions=64)
    with pytest.raises(StartupError, match=f"n1 .*{os.getpid()}"):
        directory.require_node_not_running(NodeId("n1"))
    data.close()
    directory.require_node_not_running(NodeId("n1"))
    directory.require_node_not_running(NodeId("n2"))
    directory.close()


def test_fresh_option_removes_shared_settings(tmp_path: Path) -> None:
    made_before(tmp_path, 1)
    (tmp_path / SHARED).touch()
    assert nodes_of(tmp_path) == 1
    assert (tmp_path / SHARED).exists()
    nodes_of(tmp_path, fresh=True)
    assert not (tmp_path / SHARED).exists()


def test_fresh_option_keeps_unrelated_files(tmp_path: Path) -> None:
    made_before(tmp_path, 3)
    (tmp_path / "notes.txt").touch()
    (tmp_path / "n3x").mkdir()
    assert nodes_of(tmp_path, nodes=2, fresh=True) == 2
    assert {path.name for path in tmp_path.iterdir()} == {MARKER, "notes.txt", "n3x"}


def test_fresh_option_rejects_directory_without_marker(tmp_path: Path) -> None:
    kept = tmp_path / "n1" / "kept"
    kept.parent.mkdir()
    kept.touch()
    assert str(tmp_path) in refusal(tmp_path, fresh=True)
    assert kept.exists()


def test_fresh_option_does_not_follow_symlinks(tmp_path: Path) -> None:
    made_before(tmp_path / "ours", 1)
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "kept").touch()
    (tmp_path / "ours" / "n2").symlink_to(outside)
    refusal(tmp_path / "ours", fresh=True)
    assert (outside / "kept").exists()


@pytest.mark.parametrize("fresh", [False, True])
def test_directory_in_use_is_rejected_unchanged(tmp_path: Path, fresh: bool) -> None:
    made_before(tmp_path, 1)
    holder = ClusterDirectory(tmp_path, nodes=None, fresh=False)
    message = refusal(tmp_path, fresh=fresh)
    holder.close()
    assert str(os.getpid()) in message
    assert (tmp_path / "n1" / "kept").exists()


@pytest.mark.slow
def test_lock_is_held_while_child_process_lives(tmp_path: Path) -> None:
    directory = ClusterDirectory(tmp_path, nodes=1, fresh=False)
    heir = subprocess.Popen(
        [sys.executable, "-c", "input()"],
        stdin=subprocess.PIPE,
        pass_fds=(directory.lock_fd,),
    )
    with heir:
        directory.close()
        refusal(tmp_path)
        assert heir.stdin is not None
        heir.stdin.write(b"\n")
    assert nodes_of(tmp_path, nodes=1) == 1


@pytest.mark.parametrize("content", ["", '{"process": ', '{"process": 1}', "[]", "\0" * 9])
def test_stale_pid_in_marker_is_ignored(tmp_path: Path, content: str) -> None:
    made_before(tmp_path, 2)
    (tmp_path / MARKER).write_text(content)
    assert nodes_of(tmp_path) == 2
    assert json.loads((tmp_path / MARKER).read_text()) == {"process": os.getpid(), "nodes": 2}


def test_directory_in_use_is_rejected_despite_corrupt_marker(tmp_path) -> None:
    holder = ClusterDirectory(tmp_path, nodes=1, fresh=False)
    (tmp_path / MARKER).write_text("garbage")
    refusal(tmp_path)
    holder.close()


def test_invalid_path_is_reported(tmp_path) -> None:
    file = tmp_path / "file"
    file.touch()
    for path in (tmp_path / "none" / "data", file, file / "data"):
        assert str(path) in refusal(path)


def test_failed_open_releases_lock(tmp_path: Path) -> None:
    made_before(tmp_path, 2)
    refusal(tmp_path, nodes=1)
    assert nodes_of(tmp_path) == 2


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (read_sample("cluster.toml"), ("shop", 64)),
        ('[cluster]\nname = "dynamo"\npartitions = 256', ("dynamo", 256)),
    ],
    ids=["sample", "explicit defaults"],
)
def test_only_omitted_settings_follow_existing_data(
    tmp_path: Path, text: str, expected: tuple[str, int]
) -> None:
    made_before(tmp_path, 1)
    DataDirectory(
        tmp_path / "n1" / DATA, cluster="shop", node_id=NodeId("n1"), partitions=64
    ).close()
    (tmp_path / "given.toml").write_text(text)
    with closing(ClusterDirectory(tmp_path, nodes=None, fresh=False)) as directory:
        cluster = directory.fill_omitted_settings(load_shared(tmp_path / "given.toml")).cluster
    assert (cluster.name, cluster.partitions) == expected

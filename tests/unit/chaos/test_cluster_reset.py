"""Resetting a test cluster restores the initial files of its nodes."""

from chaos.clusters.real.startup import _copy_nodes
from dynamo.storage.disk.lmdb_files import LOCK_FILE


def test_reset_replaces_data_but_keeps_inode_of_lock_file(tmp_path):
    engine, initial = tmp_path / "n1/data/engine", tmp_path / "initial"
    engine.mkdir(parents=True)
    (engine / LOCK_FILE).touch()
    (engine / "data.mdb").write_text("initial")
    _copy_nodes(tmp_path, initial)
    (tmp_path / "original lock").hardlink_to(engine / LOCK_FILE)
    (engine / "data.mdb").write_text("changed")
    (engine / "added").mkdir()
    (engine / "added/file").touch()

    _copy_nodes(initial, tmp_path)

    assert (engine / LOCK_FILE).samefile(tmp_path / "original lock")
    assert {path.name for path in engine.iterdir()} == {LOCK_FILE, "data.mdb"}
    assert (engine / "data.mdb").read_text() == "initial"

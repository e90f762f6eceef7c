"""Faults of a node's files and timed kills, on a real directory and a child process."""

import asyncio
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from chaos.checkers.recordings.recording import Action, RequestOutcome
from chaos.clusters import cluster as clusters
from chaos.clusters.real import disks
from chaos.experiments.trial import nemesis
from chaos.faults.fault import Fault
from chaos.faults.schedule import KillTrigger
from chaos.workloads.clients.lab_client import LabRequestTarget
from tests.unit.chaos.stand_ins import MODE, Cluster

WRITES = """
import sys
for _ in sys.stdin:
    try:
        with open(sys.argv[1], "wb") as file:
            file.write(bytes(2**20))
        print("stored", flush=True)
    except OSError:
        print("refused", flush=True)
"""


@pytest.mark.linux
def test_full_disk_rejects_writes_until_healed(tmp_path):
    (tmp_path / "log").touch()
    command = [sys.executable, "-S", "-c", WRITES, tmp_path / "file"]
    with subprocess.Popen(command, stdin=-1, stdout=-1, text=True) as child:

        def write():
            print(file=child.stdin, flush=True)
            return child.stdout.readline().strip()

        node = SimpleNamespace(
            pid=child.pid, log_path=tmp_path / "log", settings_path=tmp_path / "s"
        )
        disks.set_disk_faults(node, is_full=True)
        assert write() == "refused"
        disks.set_disk_faults(node, is_full=False)
        assert write() == "stored"


@pytest.fixture
async def cluster(tmp_path):
    made = Cluster()
    made.nodes["n1"].settings_path = tmp_path / "node.toml"
    made.store = tmp_path / "n1" / "engine" / "data.mdb"
    made.store.parent.mkdir(parents=True)
    made.store.write_text("old")
    return made


async def broken_once(stage, words, trigger):
    async with stage.inject(Fault.parse(words), trigger=trigger):
        pass


async def some_turns():
    for _ in range(50):
        await asyncio.sleep(0)


async def test_triggered_kill_waits_for_acknowledged_write(cluster):
    stage = cluster.stage()

    def answer(action, outcome):
        target = LabRequestTarget(MODE, "w", "b", "k", "n1")
        stage.history.end(stage.history.invoke(stage.clients["c1"], action, target), outcome)

    answer(Action.PUT, RequestOutcome.OK)
    killing = asyncio.create_task(broken_once(stage, "kill n1,n2", KillTrigger.ACKNOWLEDGEMENT))
    await some_turns()
    answer(Action.GET, RequestOutcome.OK)
    answer(Action.PUT, RequestOutcome.INFO)
    await some_turns()
    assert cluster.done == []
    answer(Action.PUT, RequestOutcome.OK)
    await killing
    assert cluster.done[:2] == ["n1 killed", "n2 killed"]


async def test_kill_at_checkpoint_pauses_load_until_store_is_written(cluster):
    stage = cluster.stage()
    killing = asyncio.create_task(broken_once(stage, "kill n1", KillTrigger.CHECKPOINT))
    await some_turns()
    assert (cluster.done, stage.pauses) == ([], 1)
    os.utime(cluster.store, (1, 1))
    await killing
    assert (stage.faults[0].description, stage.pauses) == (
        f"n1 is killed{KillTrigger.CHECKPOINT}",
        0,
    )


async def test_kill_proceeds_if_trigger_times_out(cluster, monkeypatch):
    monkeypatch.setattr(nemesis, "_TRIGGER_S_MAX", 0.0)
    stage = cluster.stage()
    await broken_once(stage, "kill n1", KillTrigger.CHECKPOINT)
    assert stage.faults[0].description == "n1 is killed"


async def test_load_pause_is_not_recorded_as_fault(cluster):
    stage = cluster.stage()
    with stage.pause_load():
        assert stage.pauses == 1
    assert (stage.pauses, stage.faults) == (0, [])


@pytest.mark.parametrize("refuses", [True, False])
async def test_old_disk_fault_restarts_node_with_old_disk_and_then_empty_disk(
    cluster, monkeypatch, refuses
):
    monkeypatch.setattr(clusters, "_REFUSAL_S_MAX", 0.01)
    monkeypatch.setattr(disks, "set_disk_faults", lambda *_, **__: None)
    stage, node, found = cluster.stage(), cluster.nodes["n1"], []

    async def start():
        found.append(cluster.store.exists() and cluster.store.read_text())
        node.state = "died" if refuses and found[-1] else "serving"

    node.start, node.wipe = start, lambda: disks.shutil.rmtree(disks.data_dir(node))
    async with stage.inject(Fault.parse("old-disk n1")):
        cluster.store.write_text("new")
    assert found == ["old", False]
    assert stage.cluster.counts[clusters.OLD_DISKS_REFUSED] == refuses
    assert [fault.kind for fault in stage.faults] == ["kill", "wipe"]


async def test_key_holders_include_hint_delivered_while_nodes_are_polled(cluster):
    stage, nothing = cluster.stage(), (False, False)
    answers = [dict.fromkeys(cluster.nodes, nothing), {"n1": (True, False), "n2": nothing}]

    async def holders(place, nodes):
        return answers.pop(0)

    cluster.observer.find_key_holders = holders
    await stage.record_key_holders(MODE, "b", "k")
    assert [(one.holders, one.hinted, one.silent) for one in stage.copies] == [
        (("n1",), (), ("n3",))
    ]

"""Faults of a node's files and timed kills, on a real directory and a child process."""

import asyncio
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from chaos.checkers.recordings.recording import Action, Outcome
from chaos.clusters.real import disks
from chaos.experiments.trial import nemesis
from chaos.faults.plans import Idle, Killed, Moment, OldDisk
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
def test_a_full_disk_refuses_writes_only_while_it_lasts(tmp_path):
    (tmp_path / "log").touch()
    command = [sys.executable, "-S", "-c", WRITES, tmp_path / "file"]
    with subprocess.Popen(command, stdin=-1, stdout=-1, text=True) as child:

        def write():
            print(file=child.stdin, flush=True)
            return child.stdout.readline().strip()

        with disks.refusing(SimpleNamespace(pid=child.pid, log_path=tmp_path / "log")):
            assert write() == "refused"
        assert write() == "stored"


@pytest.fixture
async def cluster(tmp_path):
    made = Cluster()
    made.nodes["n1"].settings_path = tmp_path / "node.toml"
    made.store = tmp_path / "n1" / "engine" / "data.mdb"
    made.store.parent.mkdir(parents=True)
    made.store.write_text("old")
    return made


async def broken_once(stage, fault):
    async with stage.broken(fault):
        pass


async def some_turns():
    for _ in range(50):
        await asyncio.sleep(0)


async def test_a_kill_waits_for_an_acknowledged_write(cluster):
    stage = cluster.stage()

    def answer(action, outcome):
        where = {"workload": "w", "bucket": "b", "key": "k", "node": "n1", "intended_s": None}
        stage.history.end(stage.history.invoke(stage.clients["c1"], action, MODE, **where), outcome)

    answer(Action.PUT, Outcome.OK)
    fault = Killed(nodes=("n1", "n2"), moment=Moment.ACKNOWLEDGEMENT)
    killing = asyncio.create_task(broken_once(stage, fault))
    await some_turns()
    answer(Action.GET, Outcome.OK)
    answer(Action.PUT, Outcome.INFO)
    await some_turns()
    assert cluster.done == []
    answer(Action.PUT, Outcome.OK)
    await killing
    assert cluster.done[:2] == ["n1 killed", "n2 killed"]


async def test_a_kill_pauses_the_load_and_waits_until_the_store_is_written(cluster):
    stage = cluster.stage()
    killing = asyncio.create_task(
        broken_once(stage, Killed(nodes=("n1",), moment=Moment.CHECKPOINT))
    )
    await some_turns()
    assert (cluster.done, stage.pauses) == ([], 1)
    os.utime(cluster.store, (1, 1))
    await killing
    assert (stage.faults[0].said, stage.pauses) == (f"n1 killed{Moment.CHECKPOINT}", 0)


async def test_a_kill_whose_moment_does_not_come_happens_and_does_not_claim_it(
    cluster, monkeypatch
):
    monkeypatch.setattr(nemesis, "_MOMENT_S_MAX", 0.0)
    stage = cluster.stage()
    await broken_once(stage, Killed(nodes=("n1",), moment=Moment.CHECKPOINT))
    assert stage.faults[0].said == "n1 killed"


async def test_a_pause_of_the_load_is_no_fault(cluster):
    stage = cluster.stage()
    async with stage.broken(Idle()):
        assert stage.pauses == 1
    assert (stage.pauses, stage.faults) == (0, [])


@pytest.mark.parametrize(("pid", "refused"), [(None, 1), (7, 0)])
async def test_a_node_is_started_on_its_old_disk_and_then_empty(cluster, monkeypatch, pid, refused):
    monkeypatch.setattr(nemesis, "_REFUSAL_S_MAX", 0.0)
    stage, node, found = cluster.stage(), cluster.nodes["n1"], []
    start = node.start
    node.pid, node.wipe = pid, lambda: disks.shutil.rmtree(disks.data_dir(node))
    node.start = lambda: (
        found.append(cluster.store.exists() and cluster.store.read_text()) or start()
    )
    async with stage.broken(OldDisk(node="n1")):
        cluster.store.write_text("new")
    assert found == ["old", False]
    assert stage.figures[nemesis.OLD_DISKS_REFUSED] == refused


async def test_a_count_finds_a_hint_that_is_delivered_between_two_answers(cluster):
    stage, nothing = cluster.stage(), (False, False)
    answers = [dict.fromkeys(cluster.nodes, nothing), {"n1": (True, False), "n2": nothing}]

    async def holders(place, nodes):
        return answers.pop(0)

    cluster.observer.holders = holders
    await stage.count_copies(MODE, "b", "k")
    assert [(one.holders, one.hinted, one.silent) for one in stage.copies] == [
        (("n1",), (), ("n3",))
    ]

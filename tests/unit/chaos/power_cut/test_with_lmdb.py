"""LMDB keeps committed transactions across a simulated power cut only if it syncs."""

import random
import subprocess
import sys
import time

import lmdb
import pytest
from lmdb.verify import verify

from chaos.clusters.real.power_cut import command_with_sync_tracking, roll_back_unsynced_writes

pytestmark = [pytest.mark.linux, pytest.mark.slow]  # LD_PRELOAD, and a C compiler

WRITER = """
import os, random, sys
import lmdb
path, first, sync = sys.argv[1:]
rng = random.Random(int(first))
env = lmdb.open(path, map_size=2**30, sync=sync == "True")
for number in range(int(first), 10**9):
    with env.begin(write=True) as transaction:
        # No key twice: `verify` takes a value that was replaced by a shorter one for damage.
        for key in rng.sample(range(500), rng.randrange(5)):
            transaction.put(b"any %d" % key, bytes(rng.randrange(20_000)))
        transaction.put(b"%d" % number, b"committed")
    os.write(1, b"%d\\n" % number)
"""


def life(path, copies, first, *, sync, commits, then_s):
    """Run a process that commits numbers, kill it, and return the last number that it printed."""
    command = (sys.executable, "-c", WRITER, str(path), str(first), str(sync))
    with subprocess.Popen(
        command_with_sync_tracking(command, path, copies), stdout=subprocess.PIPE
    ) as process:
        history = [process.stdout.readline() for _ in range(commits)]
        time.sleep(then_s)
        process.kill()
        history += process.stdout.readlines()
    return int(history[-1])


def test_synced_transactions_survive_power_cut(tmp_path):
    rng = random.Random(1)
    store, copies = tmp_path / "store", tmp_path / "copies"
    last = -1
    for _ in range(10):
        last = life(
            store,
            copies,
            last + 1,
            sync=True,
            commits=rng.randrange(1, 30),
            then_s=rng.random() * 0.01,
        )
        roll_back_unsynced_writes(store, copies)
        assert verify(str(store / "data.mdb")) == []
        with lmdb.open(str(store), readonly=True) as env, env.begin() as transaction:
            lost = [n for n in range(last + 1) if transaction.get(b"%d" % n) != b"committed"]
        assert lost == []


def test_unsynced_transactions_are_lost(tmp_path):
    store, copies = tmp_path / "store", tmp_path / "copies"
    life(store, copies, 0, sync=False, commits=20, then_s=0.0)
    with lmdb.open(str(store), readonly=True) as env, env.begin() as transaction:
        assert transaction.get(b"19") == b"committed", "a kill alone loses nothing"
    assert store / "data.mdb" in roll_back_unsynced_writes(store, copies)
    with lmdb.open(str(store)) as env, env.begin() as transaction:
        assert transaction.get(b"19") is None

"""Repair of randomly corrupted hints, on a disk that is sometimes full."""

import asyncio
import contextlib
import random

import pytest

from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import NodeId
from dynamo.errors import HintsFull
from dynamo.storage.hints.hint_format import unseal_hint, unseal_order_row
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table
from tests.unit.storage.samples import CommitWaiter, key, state

TARGETS = (NodeId("n1"), NodeId("n12"))
KEYS = (*(key(b"%d" % number) for number in range(4)), key(b"k" * 600), key(b"k" * 601))


def partition_of(encoded):
    return len(encoded) % 3


@pytest.mark.parametrize("seed", range(100))
async def test_hints_stay_consistent_under_random_corruption(seed):
    rng = random.Random(seed)
    disk = SimulatedDisk()
    engine = MemoryEngine(disk)
    store = HintStore(engine, partition_of, bytes_max=rng.choice([2**20, 1500]))
    commits = []

    def merge(target, name):
        actor = rng.randbytes(8)
        with contextlib.suppress(HintsFull):
            commit = CommitWaiter()
            store.merge(target, name, state(actor, b"x"), 1_000, commit)
            commits.append(commit)

    def remove(target, name):
        held = store.get(target, name)
        if held is not None:
            commits.append(CommitWaiter())
            if rng.random() < 0.5:
                store.remove_delivered(target, name, held, commits[-1])
            else:
                store.expire(target, name, clock_of(held), commits[-1])

    def rot(target, name):
        table = rng.choice((Table.HINTS, Table.HINT_ORDER))
        if pairs := disk.scan(table, b"", None, 100):
            disk.corrupt(table, rng.choice(pairs)[0], rng)

    def fill_disk(target, name):
        engine.fail_next_commit(CommitFault.FULL, after=rng.randrange(3))

    def look(target, name):
        store.rows(target, 0, 100)
        store.has_hint(name)

    for _ in range(150):
        (do,) = rng.choices((merge, remove, rot, fill_disk, look), (8, 4, 3, 1, 3))
        do(rng.choice(TARGETS), rng.choice(KEYS))
        if rng.random() < 0.5:
            await asyncio.sleep(0)
    for _ in range(20):  # until no fault is left, and all that is unreadable was met and repaired
        for target in TARGETS:
            look(target, KEYS[0])
            for name in KEYS:
                store.get(target, name)
        for _ in range(20):
            await asyncio.sleep(0)
    await store.close()

    assert all(commit.is_done for commit in commits)
    records = [unseal_hint(*pair)[0] for pair in disk.scan(Table.HINTS, b"", None, 100)]
    rows = [unseal_order_row(*pair) for pair in disk.scan(Table.HINT_ORDER, b"", None, 100)]
    assert sorted(records) == sorted(rows)
    counts = store.counts
    gone = counts.delivered + counts.superseded + counts.expired
    assert counts.stored == gone + len(rows) == gone + store.hint_count
    fresh = HintStore(MemoryEngine(disk), partition_of)
    assert (fresh.counts, fresh.counts_by_target()) == (counts, store.counts_by_target())

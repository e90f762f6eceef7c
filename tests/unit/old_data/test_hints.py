"""Migration of hints from format 3 to format 4, including interrupted runs."""

import random
from itertools import islice

import lmdb
import pytest

from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.old_data import HINT_BATCH_BYTES, OLD_HINTS_TABLE, move_hints
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.hints.hint_format import (
    LEDGER_STORAGE_KEY,
    HintCounts,
    HintRow,
    order_row_storage_key,
    seal_hint,
    seal_hint_counts,
    seal_order_row,
    target_prefix,
)
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.records import storage_key_of
from dynamo.storage.tables import Table
from tests.unit.storage.samples import A, B, key, state

PARTITIONS = 16
MAP_BYTES_MAX = 2**30
N1, N12 = NodeId("n1"), NodeId("n12")
partition_of = Ring(PARTITIONS).partition_of

HELD = {
    (N1, key(b"1")): state(A, b"x"),
    (N1, key(b"2")): state(B, b"x", b"y"),
    (N1, key(b"large")): state(A, b"x" * 2 * HINT_BATCH_BYTES),
    (N1, key(b"k" * 600)): state(A, b"x" * HINT_BATCH_BYTES),
    (N12, key(b"1")): state(B, b"z" * HINT_BATCH_BYTES),
    (N12, key(b"k" * 600)): state(A, b"z"),
}


def store_as_format_3(path):
    """A store that holds `HELD`."""
    with lmdb.open(str(path), map_size=MAP_BYTES_MAX, max_dbs=len(Table)) as env:
        hints, order, meta = map(env.open_db, (OLD_HINTS_TABLE, b"hint_order", b"meta"))
        with env.begin(write=True) as writing:
            for sequence, ((target, name), held) in enumerate(HELD.items(), start=1):
                row = HintRow(target, sequence, sequence, 1_000, len(name) + len(held), name)
                storage_key = old_storage_key(target, name)
                writing.put(storage_key, seal_hint(storage_key, row, held), db=hints)
                writing.put(order_row_storage_key(target, sequence), seal_order_row(row), db=order)
            writing.put(LEDGER_STORAGE_KEY, seal_hint_counts(HintCounts(stored=len(HELD))), db=meta)


def old_storage_key(target, name):
    return storage_key_of(target_prefix(target), name)


def flip_a_bit(path, table, storage_key):
    with lmdb.open(str(path), map_size=MAP_BYTES_MAX, max_dbs=len(Table)) as env:
        db = env.open_db(table)
        with env.begin(db, write=True) as writing:
            record = bytearray(writing.get(storage_key))
            record[random.Random(1).randrange(len(record))] ^= 1
            writing.put(storage_key, bytes(record))


def move(path, steps=None):
    """Move all hints, or be cut off after some steps; returns how many steps it took."""
    moving = move_hints(path, PARTITIONS, map_bytes_max=MAP_BYTES_MAX)
    return len(list(islice(moving, steps)))


async def opened(path):
    engine = LmdbEngine(path, map_bytes_max=MAP_BYTES_MAX)
    return engine, HintStore(engine, partition_of)


@pytest.mark.parametrize("steps", range(6))
async def test_interrupted_migration_resumes(tmp_path, steps):
    store_as_format_3(tmp_path)
    assert move(tmp_path, steps) == min(steps, 4)
    move(tmp_path)
    assert move(tmp_path) == 0
    engine, store = await opened(tmp_path)
    assert {hint: store.get(*hint) for hint in HELD} == HELD
    for target in (N1, N12):
        mine = [name for owner, name in HELD if owner == target]
        assert [row.key for row in store.rows(target, 0, 10)] == mine
        listed = [store.keys(target, number, b"", b"", 10)[0] for number in range(PARTITIONS)]
        assert sorted(name for page in listed for name, _ in page) == sorted(mine)
    assert store.counts == HintCounts(stored=len(HELD))
    assert engine.count(Table.HINTS) == len(HELD)
    await engine.close()


@pytest.mark.parametrize("name", [key(b"1"), key(b"k" * 600)])
@pytest.mark.parametrize("with_row", [False, True])
async def test_unreadable_hints_are_counted_as_expired_after_migration(tmp_path, name, with_row):
    store_as_format_3(tmp_path)
    flip_a_bit(tmp_path, OLD_HINTS_TABLE, old_storage_key(N1, name))
    if with_row:
        sequence = list(HELD).index((N1, name)) + 1
        flip_a_bit(tmp_path, b"hint_order", order_row_storage_key(N1, sequence))
    move(tmp_path)
    engine, store = await opened(tmp_path)
    assert len(store.rows(N1, 0, 10)) == 4 - with_row
    assert store.get(N1, name) is None
    await store.close()
    assert store.counts_by_target() == {N1: 3, N12: 2}
    assert store.counts == HintCounts(stored=len(HELD), expired=1)
    assert {hint for hint in HELD if store.get(*hint) is None} == {(N1, name)}
    await engine.close()


async def test_corrupt_storage_key_does_not_block_other_hints(tmp_path):
    store_as_format_3(tmp_path)
    with lmdb.open(str(tmp_path), map_size=MAP_BYTES_MAX, max_dbs=len(Table)) as env:
        old = env.open_db(OLD_HINTS_TABLE)
        with env.begin(old, write=True) as writing:
            writing.put(b"\x02n\xff1", b"no hint")
    move(tmp_path)
    engine, store = await opened(tmp_path)
    assert {hint: store.get(*hint) for hint in HELD} == HELD
    await engine.close()


def test_empty_data_file_is_left_unchanged(tmp_path):
    (tmp_path / "data.mdb").touch()
    assert move(tmp_path) == 0
    assert (tmp_path / "data.mdb").stat().st_size == 0


def test_missing_store_needs_no_migration(tmp_path):
    assert move(tmp_path) == 0
    assert list(tmp_path.iterdir()) == []

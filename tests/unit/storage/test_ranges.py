"""A range of objects is dropped page by page, and the hash trees follow."""

import random

import pytest

from dynamo.core.ids import bucket_and_type_prefixes
from dynamo.storage.ranges import DROP_KEYS_MAX, drop_page_of_objects, range_with_prefix
from dynamo.storage.records import partition_prefix
from dynamo.storage.tables import Table
from tests.unit.storage.samples import A, B, CommitWaiter, key, state
from tests.unit.storage.tree_store import PARTITION, Opened

INSIDE = [key(b"%d" % number, b"b") for number in range(DROP_KEYS_MAX + 9)] + [
    key(b"k" * 600, b"b")
]
OUTSIDE = [key(b"k", b"a"), key(b"k", b"c")]
BUCKET = range_with_prefix(partition_prefix(PARTITION) + bucket_and_type_prefixes(INSIDE[0])[0])


async def filled():
    opened = Opened()
    await opened.load()
    opened.store.merge_batch([(name, state(A, b"v")) for name in INSIDE + OUTSIDE], CommitWaiter())
    await opened.barrier()
    return opened


@pytest.mark.parametrize("is_full", [False, True])
async def test_drop_removes_exactly_its_range(is_full):
    opened, rest, dropped = await filled(), BUCKET, 0
    opened.disk.full = is_full
    while rest:
        keys, _, rest = drop_page_of_objects(
            opened.store, opened.trees, rest, commit := CommitWaiter()
        )
        assert await commit.error() is None
        dropped += keys
    assert dropped == len(INSIDE)
    assert all(map(opened.store.get, OUTSIDE))
    assert opened.root == opened.by_objects()
    assert opened.disk.count(Table.OBJECTS) == opened.disk.count(Table.TREES) == len(OUTSIDE)


async def test_drop_keeps_key_with_pending_write():
    opened = await filled()
    opened.store.merge(INSIDE[0], state(B, b"late"), CommitWaiter())
    assert drop_page_of_objects(opened.store, opened.trees, BUCKET, CommitWaiter()).kept == 1
    await opened.barrier()
    assert b"late" in opened.store.get(INSIDE[0])


async def test_drop_keeps_key_with_corrupt_index_entry():
    opened = await filled()
    opened.disk.corrupt(Table.TREES, opened.trees.index.storage_key(INSIDE[0]), random.Random(1))
    assert drop_page_of_objects(opened.store, opened.trees, BUCKET, CommitWaiter()).kept == 1
    assert opened.trees.take_suspect_keys() == {PARTITION: [INSIDE[0]]}


@pytest.mark.parametrize(
    "name", [min(INSIDE), INSIDE[5], max(INSIDE)], ids=["first", "any", "last"]
)
@pytest.mark.parametrize("where", ["on the disk", "on its way", "in the page"])
async def test_copied_range_merges_with_earlier_write(name, where):
    opened, page = Opened(), [(one, state(A, b"copied")) for one in INSIDE]
    if where == "in the page":
        page.insert(0, (name, state(B, b"written")))
    else:
        opened.store.merge(name, state(B, b"written"), CommitWaiter())
    if where == "on the disk":
        await opened.barrier()
    opened.store.merge_batch(page, commit := CommitWaiter())
    assert await commit.error() is None
    assert all(text in opened.store.get(name) for text in (b"copied", b"written"))

"""The hash trees and their index track the objects, even while the trees are loading."""

import asyncio
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.encoding.codec import clock_of
from dynamo.core.merkle import digest_of, key_position_in_tree
from dynamo.errors import Overloaded
from dynamo.storage.memory_engine import CommitFault
from dynamo.storage.tables import Table
from tests.search import sized
from tests.unit.storage.samples import A, B, CommitWaiter, blind, key, state, write_one
from tests.unit.storage.tree_store import PARTITION, Opened

pytestmark = pytest.mark.core

KEYS = [key(b"k%d" % number) for number in range(12)]


async def test_write_updates_tree_and_index():
    opened = Opened()
    await opened.load()
    assert opened.root == 0
    incoming = state(A, b"1")
    await opened.merge(KEYS[0], incoming)
    assert opened.root == digest_of(KEYS[0], clock_of(incoming))
    [entry] = opened.trees.index.page(PARTITION, b"", 10)[0]
    assert (entry.key, entry.digest) == (KEYS[0], opened.root)


async def test_tree_holds_only_latest_state_of_key():
    opened = Opened()
    await opened.load()
    await opened.merge(KEYS[0], state(A, b"1"))
    await opened.merge(KEYS[0], state(B, b"2"))
    held = opened.store.get(KEYS[0])
    assert held is not None
    assert opened.root == digest_of(KEYS[0], clock_of(held))


async def test_collected_key_is_removed_from_tree_and_index():
    opened = Opened()
    await opened.load()
    await opened.merge(KEYS[0], state(A, b"1"))
    commit = CommitWaiter()
    opened.store.collect_dead_objects([KEYS[0]], lambda *_: True, commit)
    assert await commit.error() is None
    assert opened.root == 0
    assert opened.trees.index.page(PARTITION, b"", 10) == ([], False)


async def test_digests_are_zero_for_missing_or_corrupt_entries():
    opened = Opened()
    for name in KEYS[1:]:
        await opened.merge(name, state(A, b"1"))
    index = opened.trees.index
    opened.disk.corrupt(Table.TREES, index.storage_key(KEYS[1]), random.Random(1))
    for names in KEYS, sorted(KEYS, key=index.storage_key), KEYS[:3], []:
        wanted = [digest_of(name, clock_of(state(A, b"1"))) * (name in KEYS[2:]) for name in names]
        assert index.digests(names) == wanted


async def test_tree_is_unchanged_after_restart():
    opened = Opened()
    await opened.load()
    for name in KEYS:
        await opened.merge(name, state(A, b"1"))
    again = Opened(opened.disk)
    assert again.root is None
    await again.load(limit=5)
    assert again.root == opened.root != 0


async def test_rejected_write_leaves_tree_unchanged():
    opened = Opened(queued_bytes_max=2000)
    await opened.load()
    commit = CommitWaiter()
    write_one(opened.store, KEYS[0], blind(b"1" * 1000), commit)
    before = opened.root
    with pytest.raises(Overloaded):
        write_one(opened.store, KEYS[1], blind(b"2" * 1000), CommitWaiter())
    assert opened.root == before
    assert await commit.error() is None
    assert opened.root == opened.by_objects()


async def test_failed_commit_unloads_tree():
    opened = Opened()
    await opened.load()
    await opened.merge(KEYS[0], state(A, b"1"))
    opened.engine.fail_next_commit(CommitFault.FULL)
    commit = CommitWaiter()
    opened.store.merge(KEYS[1], state(A, b"1"), commit)
    assert await commit.error() is not None
    assert opened.root is None
    assert PARTITION in opened.trees.unloaded_partitions()
    assert opened.trees.take_suspect_keys() == {PARTITION: [KEYS[1]]}
    await opened.load()
    assert opened.root == opened.by_objects() != 0


async def test_entries_are_listed_in_position_order_from_any_cursor():
    opened = Opened()
    for name in KEYS:
        await opened.merge(name, state(A, b"1"))
    in_order = sorted(KEYS, key=key_position_in_tree)
    everything = 0, 2**32 - 1
    whole, more = opened.trees.index.entries_between_positions(PARTITION, *everything, b"", 100)
    assert ([entry.key for entry in whole], more) == (in_order, False)
    after, listed = b"", []
    for _ in KEYS:
        [entry], more = opened.trees.index.entries_between_positions(
            PARTITION, *everything, after, 1
        )
        listed.append(entry.key)
        after = opened.trees.index.storage_key(entry.key or b"")
    assert (listed, more) == (in_order, False)
    one = key_position_in_tree(KEYS[3])
    assert [
        e.key for e in opened.trees.index.entries_between_positions(PARTITION, one, one, b"", 9)[0]
    ] == [KEYS[3]]
    assert opened.trees.index.entries_between_positions(
        PARTITION, one, one, opened.trees.index.storage_key(KEYS[3]), 9
    ) == (
        [],
        False,
    )


async def test_long_key_is_listed_in_full():
    opened = Opened()
    long = key(b"k" * 5000)
    await opened.merge(long, state(A, b"1"))
    assert [entry.key for entry in opened.trees.index.page(PARTITION, b"", 10)[0]] == [long]


actions = st.one_of(
    st.tuples(st.just("write"), st.sampled_from(KEYS)),
    st.tuples(st.just("forget"), st.sampled_from(KEYS)),
    st.tuples(st.just("page"), st.integers(1, 3)),
    st.tuples(st.just("wait"), st.none()),
)


@given(st.lists(actions, max_size=12), st.lists(actions, max_size=60))
@settings(max_examples=sized(130, thorough=2000))
def test_tree_loaded_during_writes_matches_objects(before, meanwhile):
    async def act(opened, what, on):
        if what == "write" and isinstance(on, bytes):
            write_one(opened.store, on, blind(b"x"), lambda error: None)
        elif what == "forget" and isinstance(on, bytes):
            if opened.store.newest_state(on) is not None:
                opened.store.collect_dead_objects([on], lambda *_: True, lambda error: None)
        elif what == "page" and isinstance(on, int):
            return opened.trees.load_page(PARTITION, on)
        await asyncio.sleep(0)
        return True

    async def main():
        opened = Opened()
        for action in before:
            if action[0] != "page":
                await act(opened, *action)
        opened.trees.begin_load([PARTITION])
        await opened.barrier()
        more = True
        for action in meanwhile:
            if more or action[0] != "page":
                more = await act(opened, *action) and more
        while more:
            more = opened.trees.load_page(PARTITION, 2)
        await opened.barrier()
        assert opened.root == opened.by_objects()

    asyncio.run(main())

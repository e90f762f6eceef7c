"""The list of deleted keys stays consistent with the stored objects."""

import asyncio
import random
from functools import partial

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import Actor
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.versioning.siblings import EMPTY
from dynamo.storage.engine import PutRow
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tables import Table
from dynamo.storage.tombstones import DeadKeyEntry, TombstoneStore
from dynamo.storage.tree_index import state_digest
from tests.unit.storage.samples import (
    TOMBSTONE,
    A,
    B,
    CommitWaiter,
    blind,
    deleted,
    key,
    state,
    write_one,
)

pytestmark = pytest.mark.core

K = key(b"k")
LONG = key(b"k" * 600)


class Listed:
    """Objects and the list of the deleted ones, spread over two partitions."""

    def __init__(self, disk=None):
        self.disk = disk if disk is not None else SimulatedDisk()
        self.engine = MemoryEngine(self.disk)
        self.now_ms = 1000
        self.gone = []
        self.list = TombstoneStore(
            self.engine, self.partition_of, lambda: self.now_ms, self.gone.append
        )
        self.store = ObjectStore(
            self.engine, self.partition_of, random.Random(random.random()), [self.list]
        )

    @staticmethod
    def partition_of(key):
        return 65535 if len(key) > 500 else key[-1] % 2

    async def merge(self, key, state):
        commit = CommitWaiter()
        self.store.merge(key, state, commit)
        await commit.error()

    async def forget(self, key, state):
        commit = CommitWaiter()
        assert self.store.newest_state(key) == state
        if is_dead(state, 0):
            assert not self.store.collect_dead_objects([key], lambda *_: True, commit)
        else:
            assert self.store.drop_unread_objects({key: state_digest(key, state)}, commit)
        await commit.error()

    def listed(self):
        found = {}
        for partition in self.list.partitions_with_entries():
            after, more = b"", True
            while more:
                page, after = self.list.page(partition, after, 1)
                assert all(self.partition_of(one.key) == partition for one in page)
                found.update((one.key, one.since_ms) for one in page)
                more = after != b""
        return found


@pytest.mark.parametrize("name", [K, LONG])
async def test_key_is_in_tombstone_list_from_deletion_until_collection(name):
    listed = Listed()
    await listed.merge(name, state(A, b"1"))
    assert listed.listed() == {}
    await listed.merge(name, deleted(Actor(b"actor--b")))
    assert listed.listed() == {}, "a sibling is live"
    commit = CommitWaiter()
    gone = write_one(
        listed.store,
        name,
        lambda held, actor, floor: held.write(actor, TOMBSTONE, held.context(), floor),
        commit,
    )
    assert listed.listed() == {}, "nothing is durable yet"
    await commit.error()
    assert listed.listed() == {name: 1000}
    assert Listed(listed.disk).listed() == {name: 1000}
    await listed.forget(name, gone)
    assert listed.listed() == {}
    assert listed.list.entry_count == 0


@pytest.mark.parametrize("name", [K, LONG])
async def test_dropped_key_is_unlisted_and_reported_as_removed(name):
    listed = Listed()
    await listed.merge(name, deleted(A))
    listed.gone.clear()
    commit = CommitWaiter()
    listed.store.drop_unread_objects({name: 1}, commit)
    await commit.error()
    assert (listed.list.entry_count, len(listed.gone)) == (0, 1)


async def test_rewritten_key_is_unlisted():
    listed = Listed()
    await listed.merge(K, deleted(A))
    assert listed.list.entry_count == 1
    commit = CommitWaiter()
    write_one(listed.store, K, blind(b"new"), commit)
    await commit.error()
    assert listed.list.entry_count == 0


@pytest.mark.parametrize("name", [K, LONG])
async def test_removal_callback_fires_whenever_no_value_remains(name):
    listed = Listed()
    await listed.merge(name, state(A, b"1"))
    assert listed.gone == []
    commit = CommitWaiter()
    gone = write_one(
        listed.store,
        name,
        lambda held, actor, floor: held.write(actor, TOMBSTONE, held.context(), floor),
        commit,
    )
    [storage_key] = listed.gone
    await commit.error()
    assert [storage_key] == [
        storage_key for storage_key, _ in listed.disk.scan(Table.OBJECTS, b"", None, 2)
    ]
    await listed.forget(name, gone)
    assert listed.gone == [storage_key], "a tombstone is no value"
    await listed.merge(name, state(B, b"2"))
    await listed.forget(name, state(B, b"2"))
    assert listed.gone == [storage_key] * 2
    await listed.merge(name, state(B, b"3"))
    listed.disk.corrupt(Table.OBJECTS, storage_key, random.Random(1))
    assert listed.store.get(name) is None
    assert listed.gone == [storage_key] * 3


async def test_stored_tombstones_are_counted():
    listed = Listed()
    await listed.merge(K, state(A, b"1"))
    assert listed.list.stored == 0
    await listed.merge(LONG, deleted(A))
    await listed.merge(LONG, deleted(A))
    await listed.forget(LONG, deleted(A))
    assert listed.list.stored == 1


async def test_pages_are_contiguous_within_partition():
    listed = Listed()
    names = [key(b"k%02d" % number) for number in range(20)]
    for name in names:
        await listed.merge(name, deleted(A))
    assert list(listed.list.partitions_with_entries()) == [0, 1]
    first, after = listed.list.page(0, b"", 7)
    second, end = listed.list.page(0, after, 7)
    assert [one.key for one in first + second] == names[::2]
    assert (len(first), end) == (7, b"")
    whole, end = listed.list.page(0, b"", 10)
    assert (len(whole), end) == (10, b"")


async def test_malformed_entry_is_skipped():
    listed = Listed()
    await listed.merge(LONG, deleted(A))
    [(storage_key, entry)] = listed.disk.scan(Table.TOMBSTONES, b"", None, 2)
    listed.disk.apply(PutRow(Table.TOMBSTONES, storage_key, entry[:-1]))
    assert listed.list.page(65535, b"", 5) == ([], b"")


async def test_entry_is_stored_even_if_previous_commit_failed():
    listed = Listed()
    listed.engine.fail_next_commit(CommitFault.FULL)
    await listed.merge(K, deleted(A))
    assert listed.listed() == {}
    first, second = CommitWaiter(), CommitWaiter()
    listed.engine.fail_next_commit(CommitFault.FULL)
    once = decode_siblings(deleted(A))
    twice = once.write(A, TOMBSTONE, {}, 0)
    listed.store.merge(K, encode_siblings(once), first)
    listed.now_ms = 2000
    listed.store.merge(K, encode_siblings(twice), second)
    assert await first.error() is not None
    assert await second.error() is None
    assert listed.list.page(listed.partition_of(K), b"", 5) == ([DeadKeyEntry(K, 2000)], b"")


async def test_collecting_tombstone_with_higher_dots_changes_actor():
    listed = Listed()
    actor = await actor_of_a_write(listed)
    made_up = encode_siblings(EMPTY.write(actor, TOMBSTONE, {actor: 10**6}, 0))
    await listed.merge(K, made_up)
    await listed.forget(K, made_up)
    assert await actor_of_a_write(listed) != actor


async def test_collecting_own_tombstone_keeps_actor():
    listed = Listed()
    actor = await actor_of_a_write(listed)
    commit = CommitWaiter()
    gone = write_one(
        listed.store, K, lambda held, who, floor: held.write(who, TOMBSTONE, {}, floor), commit
    )
    await commit.error()
    await listed.forget(K, gone)
    assert await actor_of_a_write(listed) == actor


async def actor_of_a_write(listed):
    """Who mints now; the write is of a key that nobody wrote before."""
    commit = CommitWaiter()
    held = listed.disk.scan(Table.OBJECTS, b"", None, 9)
    written = write_one(listed.store, key(b"x%d" % len(held)), blind(b"x"), commit)
    await commit.error()
    [actor] = decode_siblings(written).entries
    return actor


# -- against the objects -------------------------------------------------------------------------

KEYS = [key(b"1"), key(b"2"), LONG]
some_key = st.sampled_from(KEYS)


class ListAndObjects(RuleBasedStateMachine):
    """Writes, deletions and drops on a disk that fails, crashes and goes back."""

    def __init__(self):
        super().__init__()
        self.loop = asyncio.new_event_loop()
        self.listed = Listed()
        self.backup = SimulatedDisk()
        self.numbers = iter(range(10**9))

    def on_loop(self, do):
        async def doing():
            return do()

        return self.loop.run_until_complete(doing())

    @rule(key=some_key, blindly=st.booleans(), deletes=st.booleans())
    def write(self, key, blindly, deletes):
        value = TOMBSTONE if deletes else b"%d" % next(self.numbers)

        def update(held, actor, floor):
            return held.write(actor, value, {} if blindly else held.context(), floor)

        self.on_loop(lambda: write_one(self.listed.store, key, update, lambda error: None))

    @rule(key=some_key)
    def forget(self, key):
        newest = self.listed.store.newest_state(key)
        if newest is not None and is_dead(newest, 0):
            assert self.on_loop(
                lambda: (
                    not self.listed.store.collect_dead_objects(
                        [key], lambda _key, held: held == newest, lambda error: None
                    )
                )
            )

    @rule()
    def settle(self):
        async def settled():
            done = self.loop.create_future()
            self.listed.engine.commit((), done.set_result)
            await done

        self.loop.run_until_complete(settled())

    @rule(after=st.integers(0, 3))
    def fill_disk(self, after):
        self.listed.engine.fail_next_commit(CommitFault.FULL, after=after)

    @rule()
    def crash(self):
        self.listed.engine.crash()
        self.listed = Listed(self.listed.disk)

    @rule()
    def back_up(self):
        self.backup = self.listed.disk.copy()

    @rule()
    def crash_and_restore(self):
        self.listed.engine.crash()
        self.listed.disk.restore(self.backup)
        self.listed = Listed(self.listed.disk)

    @invariant()
    def every_tombstone_is_listed_and_counted(self):
        stored = {name for name in KEYS if is_dead(self.listed.store.get(name) or b"", 0)}
        listed = set(self.listed.listed())
        assert stored <= listed
        assert self.listed.list.entry_count == len(listed)

    def teardown(self):
        self.settle()
        self.crash()  # with what would have failed next
        store = self.listed.store
        for name in self.listed.listed():
            if not is_dead(store.get(name) or b"", 0):
                self.on_loop(partial(self.listed.list.remove_wrong_entry, name, lambda error: None))
        self.settle()
        stored = {name for name in KEYS if is_dead(store.get(name) or b"", 0)}
        assert set(self.listed.listed()) == stored
        self.listed.engine.crash()
        self.loop.close()


TestListAndObjects = ListAndObjects.TestCase
TestListAndObjects.settings = settings(max_examples=150, stateful_step_count=30, deadline=None)

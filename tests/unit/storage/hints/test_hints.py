"""The hint store, which holds writes for unreachable nodes."""

import asyncio
import random
from collections import Counter

import pytest

from dynamo.core.encoding.codec import clock_of, decode_siblings, encode_siblings
from dynamo.core.ids import Actor, Bucket, Key, NodeId, encode_bucket, encode_key
from dynamo.errors import (
    BadRequest,
    CodecError,
    CommitFailed,
    HintsFull,
    NoDiskSpace,
    Overloaded,
    StorageError,
)
from dynamo.storage.engine import DeleteRow
from dynamo.storage.hints.hint_format import HintCounts, hint_storage_key, order_row_storage_key
from dynamo.storage.hints.hint_quota import TARGETS_MAX
from dynamo.storage.hints.hints import BATCH_BYTES_MAX, HintStore
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table
from tests.unit.storage.samples import A, B, CommitWaiter, key, state, texts, value

pytestmark = pytest.mark.core

N1, N2, N12 = NodeId("n1"), NodeId("n2"), NodeId("n12")
K = key(b"k")
LONG = key(b"k" * 600)


def partition_of(encoded):
    """Long keys are in a partition of their own."""
    return 7 if len(encoded) < 500 else 8


def storage_key_of_hint(target, encoded):
    return hint_storage_key(target, partition_of(encoded), encoded)


class Opened:
    """A store and what is under it."""

    def __init__(self, disk=None, **limits):
        self.disk = disk if disk is not None else SimulatedDisk()
        self.engine = MemoryEngine(self.disk)
        self.store = HintStore(self.engine, partition_of, **limits)

    def begin_merge(self, target, key, incoming, hinted_at_ms=1_000):
        commit = CommitWaiter()
        self.store.merge(target, key, incoming, hinted_at_ms, commit)
        return commit

    async def merge(self, target, key, incoming, hinted_at_ms=1_000):
        assert await self.begin_merge(target, key, incoming, hinted_at_ms).error() is None

    async def drop(self, target, key, delivered):
        commit = CommitWaiter()
        self.store.remove_delivered(target, key, delivered, commit)
        assert not commit.is_done
        assert await commit.error() is None

    async def settle(self):
        """Let everything happen that can."""
        for _ in range(500):
            await asyncio.sleep(0)

    def order(self, target):
        return [row.key for row in self.store.rows(target, 0, 10_000)]


def again(opened):
    """The same store as a node finds it that starts now."""
    return HintStore(MemoryEngine(opened.disk), partition_of)


# -- keeping -------------------------------------------------------------------------------------


@pytest.mark.parametrize("key", [K, LONG])
async def test_hint_is_stored_by_target_and_key(key):
    opened = Opened()
    await opened.merge(N1, key, state(A, b"1"))
    assert opened.store.get(N1, key) == state(A, b"1")
    assert opened.store.get(N2, key) is None
    assert opened.store.get(N12, key) is None
    assert again(opened).get(N1, key) == state(A, b"1")


async def test_second_write_merges_into_existing_hint():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, K, state(B, b"2"))
    assert texts(opened.store.get(N1, K)) == [value(b"1"), value(b"2")]
    assert opened.store.counts_by_target() == {N1: 1}
    assert opened.store.counts == HintCounts(stored=2, superseded=1)


async def test_concurrent_writes_merge_in_one_batch():
    opened = Opened()
    commits = [opened.begin_merge(N1, K, state(actor, b"x")) for actor in (A, B)]
    assert [await commit.error() for commit in commits] == [None, None]
    assert len(texts(opened.store.get(N1, K))) == 2
    assert opened.engine.commit_counts.batches == 1
    assert opened.store.counts == HintCounts(stored=2, superseded=1)


async def test_duplicate_write_is_not_stored():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1", b"2"))
    await opened.merge(N1, K, state(A, b"1", b"2"))
    assert opened.store.counts == HintCounts(stored=1)
    assert opened.engine.commit_counts.batches == 1


async def test_undecodable_hint_is_rejected():
    opened = Opened()
    for name, encoded in ((K, b"garbage"), (b"garbage", state(A, b"1"))):
        with pytest.raises(CodecError):
            opened.begin_merge(N1, name, encoded)
    assert again(opened).counts_by_target() == {}


async def test_hint_is_rejected_if_commit_queue_is_full():
    opened = Opened(queued_bytes_max=1_000)
    first = opened.begin_merge(N1, K, state(A, b"1" * 2_000))
    with pytest.raises(Overloaded):
        opened.begin_merge(N1, key(b"2"), state(A, b"1"))
    assert await first.error() is None
    await opened.merge(N1, key(b"2"), state(A, b"1"))


async def test_read_error_on_one_hint_does_not_fail_others(monkeypatch):
    opened = Opened()
    read = opened.engine.get

    def get(table, storage_key):
        if storage_key == storage_key_of_hint(N1, K):
            raise StorageError("a bad page")
        return read(table, storage_key)

    monkeypatch.setattr(opened.engine, "get", get)
    commits = [opened.begin_merge(*name, state(A, b"1")) for name in [(N1, K), (N2, K)]]
    assert [type(await one.error()) for one in commits] == [StorageError, type(None)]
    assert opened.store.counts_by_target() == {N2: 1}


async def test_keys_are_listed_for_maximum_length_bucket_names():
    opened = Opened()
    target = NodeId("n" * 60)
    bucket = Bucket(b"t" * 64, b"b" * 400)
    names = sorted(encode_key(Key(*bucket, b"%d" % number * 30)) for number in range(4))
    other = encode_key(Key(bucket.bucket_type, b"b" * 399 + b"c", b"k"))
    for name in (*names, other):
        await opened.merge(target, name, state(A, b"1"))
    pages = [
        opened.store.keys(target, partition, encode_bucket(bucket), b"", 10)[0]
        for partition in (7, 8)
    ]
    assert sorted(name for page in pages for name, _ in page) == names


async def test_merges_into_large_hint_are_split_across_commits():
    """Each join reads the whole hint, and the event loop waits for the joins of one commit."""
    opened = Opened(siblings_max=1000)
    await opened.merge(N1, K, state(A, b"x" * 2**20))
    before = opened.engine.commit_counts.batches
    actors = [Actor(b"%08d" % number) for number in range(20)]
    commits = [opened.begin_merge(N1, K, state(actor, b"small")) for actor in actors]
    assert [await one.error() for one in commits] == [None] * len(commits)
    assert opened.engine.commit_counts.batches - before >= 20 * 2**20 // BATCH_BYTES_MAX
    assert len(texts(opened.store.get(N1, K))) == 21


async def test_large_writes_do_not_make_small_hint_fail(monkeypatch):
    opened = Opened(queued_bytes_max=10_000)
    commit = opened.engine.commit

    def reject_large(batch, on_commit):
        if any(len(operation.value or b"") > 2**17 for operation in batch):
            raise Overloaded("disk write queue is full")
        commit(batch, on_commit)

    monkeypatch.setattr(opened.engine, "commit", reject_large)
    large = opened.begin_merge(N1, K, state(A, bytes(2**18)))
    small = opened.begin_merge(N1, key(b"2"), state(A, b"1"))
    assert (type(await large.error()), await small.error()) == (Overloaded, None)


async def test_large_hint_is_accepted_if_queue_is_short():
    opened = Opened(queued_bytes_max=10_000)
    commits = [
        opened.begin_merge(N1, key(b"%d" % size), state(A, b"v" * size)) for size in (2_000, 9_500)
    ]
    assert {await commit.error() for commit in commits} == {None}


async def test_number_of_targets_is_limited():
    opened = Opened()
    commits = [
        opened.begin_merge(NodeId(f"n{number}"), K, state(A, b"1")) for number in range(TARGETS_MAX)
    ]
    assert {await commit.error() for commit in commits} == {None}
    with pytest.raises(HintsFull):
        opened.begin_merge(NodeId("other"), K, state(A, b"1"))
    await opened.merge(NodeId("n0"), K, state(B, b"2"))


async def test_pending_hints_count_towards_target_limit():
    opened = Opened()
    opened.engine.fail_next_commit(CommitFault.FULL)
    commits = [
        opened.begin_merge(NodeId(f"n{number}"), K, state(A, b"1")) for number in range(TARGETS_MAX)
    ]
    with pytest.raises(HintsFull):
        opened.begin_merge(NodeId("other"), K, state(A, b"1"))
    commits.append(opened.begin_merge(NodeId("n0"), K, state(B, b"2")))
    assert {type(await commit.error()) for commit in commits} == {NoDiskSpace}
    await opened.merge(NodeId("other"), K, state(A, b"1"))


async def test_counts_survive_restart():
    opened = Opened()
    for number in range(2_500):
        opened.begin_merge(N1, key(b"%d" % number), state(A, b"1"))
    await opened.merge(N12, K, state(A, b"1"))
    await opened.merge(N2, K, state(A, b"1"))
    await opened.drop(N2, K, state(A, b"1"))
    for store in (opened.store, again(opened)):
        assert store.counts_by_target() == {N1: 2_500, N12: 1}
        assert store.totals_for(N12) == (1, len(K) + len(state(A, b"1")))
        assert store.counts == HintCounts(stored=2_502, delivered=1)
    assert opened.store.total_bytes == again(opened).total_bytes > 2_501 * len(state(A, b"1"))


async def test_hint_is_counted_only_when_durable():
    opened = Opened()
    commit = opened.begin_merge(N1, K, state(A, b"1"))
    assert opened.store.counts_by_target() == {}
    await commit.error()
    assert opened.store.counts_by_target() == {N1: 1}


async def test_has_hint_covers_pending_and_stored_hints():
    opened = Opened()
    assert not opened.store.has_hint(K)
    commit = opened.begin_merge(N1, K, state(A, b"1"))
    assert opened.store.has_hint(K)
    await commit.error()
    assert opened.store.has_hint(K)
    assert not opened.store.has_hint(LONG)
    await opened.drop(N1, K, state(A, b"1"))
    assert not opened.store.has_hint(K)
    opened.engine.fail_next_commit(CommitFault.FULL)
    await opened.begin_merge(N1, K, state(A, b"1")).error()
    assert not opened.store.has_hint(K)


async def test_on_change_reports_added_and_removed_hints():
    there = Counter()

    def count(key, change):
        there[key] += change

    def open_again(disk):
        there.clear()
        opened = Opened(disk)
        opened.store = HintStore(opened.engine, partition_of, bytes_max=2**20, on_change=count)
        return opened

    opened = open_again(SimulatedDisk())
    commit = opened.begin_merge(N1, K, state(A, b"1"))
    assert there == {K: 1}
    await commit.error()
    assert there == {K: 1}
    await opened.merge(N1, K, state(B, b"2"))
    await opened.merge(N2, K, state(A, b"1"))
    assert there == {K: 2}
    opened.engine.fail_next_commit(CommitFault.FULL)
    await opened.begin_merge(N1, LONG, state(A, b"1")).error()
    assert there == {K: 2, LONG: 0}
    await opened.drop(N2, K, state(A, b"1"))
    assert there == {K: 1, LONG: 0}
    opened = open_again(opened.disk)
    assert there == {K: 1}
    opened.store.expire(N1, K, clock_of(opened.store.get(N1, K)), CommitWaiter())
    await opened.settle()
    assert there == {K: 0}


async def test_on_change_fires_before_removal_is_committed():
    changes = []
    opened = Opened()
    opened.store = HintStore(
        opened.engine,
        partition_of,
        on_change=lambda key, change: changes.append(
            (change, opened.store.get(N1, key) is not None)
        ),
    )
    await opened.merge(N1, K, state(A, b"1"))
    changes.clear()
    await opened.drop(N1, K, state(A, b"1"))
    assert changes == [(0, True), (-1, False)]


async def test_on_change_reports_empty_key_for_corrupt_row():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    rot(opened, Table.HINT_ORDER, order_row_storage_key(N1, 1))
    changes = []
    HintStore(opened.engine, partition_of, on_change=lambda *change: changes.append(change))
    assert changes == [(b"", 1)]


# -- order ---------------------------------------------------------------------------------------


async def test_rows_are_in_arrival_order():
    opened = Opened()
    mine = [key(b"%d" % number) for number in (5, 3, 9, 1)] + [LONG, LONG + b"2"]
    for encoded in mine:
        await opened.merge(N1, encoded, state(A, b"1"))
        await opened.merge(N12, encoded, state(B, b"other"))
    assert opened.order(N1) == mine
    for limit in (1, 3, 50):
        found = []
        after = 0
        while rows := opened.store.rows(N1, after, limit):
            assert len(rows) <= limit
            found += [row.key for row in rows]
            after = rows[-1].sequence
        assert found == mine
    assert opened.store.rows(N2, 0, 5) == []


async def test_merged_hint_moves_to_end_even_after_restart():
    opened = Opened()
    for name in (b"1", b"2", b"3"):
        await opened.merge(N1, key(name), state(A, b"x"))
    opened = Opened(opened.disk)
    await opened.merge(N1, key(b"1"), state(B, b"y"))
    assert opened.order(N1) == [key(b"2"), key(b"3"), key(b"1")]


# -- delivery ------------------------------------------------------------------------------------


async def test_delivered_hint_is_removed():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N2, K, state(A, b"1"))
    await opened.drop(N1, K, state(A, b"1"))
    assert opened.store.get(N1, K) is None
    assert opened.order(N1) == []
    assert opened.store.get(N2, K) == state(A, b"1")
    assert opened.store.counts_by_target() == {N2: 1}
    assert opened.store.counts == HintCounts(stored=2, delivered=1)


@pytest.mark.parametrize("durable", [True, False])
async def test_hint_updated_during_delivery_is_kept(durable):
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    commit = opened.begin_merge(N1, K, state(B, b"2"))
    if durable:
        await commit.error()
        await opened.drop(N1, K, state(A, b"1"))
        assert opened.store.counts == HintCounts(stored=2, superseded=1)
    else:
        # What is dropped goes before what comes in the same commit.
        await opened.drop(N1, K, state(A, b"1"))
        assert opened.store.counts == HintCounts(stored=2, delivered=1)
    assert value(b"2") in texts(opened.store.get(N1, K))
    assert opened.store.counts_by_target() == {N1: 1}


async def test_removing_missing_hint_is_noop():
    opened = Opened()
    await opened.drop(N1, K, state(A, b"1"))
    assert opened.store.counts_by_target() == {}
    assert opened.store.counts == HintCounts()


# -- failing disks -------------------------------------------------------------------------------


async def test_failed_commit_leaves_counts_unchanged():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    opened.engine.fail_next_commit(CommitFault.FULL)
    commit = opened.begin_merge(N1, K, state(B, b"2"))
    assert isinstance(await commit.error(), CommitFailed)
    assert opened.store.get(N1, K) == state(A, b"1")
    assert opened.store.counts == again(opened).counts == HintCounts(stored=1)
    await opened.merge(N1, K, state(B, b"3"))
    assert texts(opened.store.get(N1, K)) == [value(b"1"), value(b"3")]


async def test_full_disk_allows_removals_but_rejects_new_hints():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    opened.engine.fail_next_commit(CommitFault.FULL)
    assert isinstance(await opened.begin_merge(N2, K, state(A, b"1")).error(), CommitFailed)
    opened.engine.fail_next_commit(CommitFault.FULL, after=1)
    refused = opened.begin_merge(N2, K, state(A, b"1"))
    await opened.drop(N1, K, state(A, b"1"))
    assert isinstance(await refused.error(), CommitFailed)
    assert opened.store.counts_by_target() == {}
    assert opened.store.counts == HintCounts(stored=1, delivered=1)


async def test_close_finishes_pending_writes():
    opened = Opened()
    commits = [
        opened.begin_merge(N1, key(b"%d" % number), state(A, b"x" * 2**20)) for number in range(10)
    ]
    await opened.store.close()
    assert all(commit.is_done for commit in commits)
    assert again(opened).counts_by_target() == {N1: 10}


async def test_closed_store_rejects_hints():
    opened = Opened()
    await opened.store.close()
    with pytest.raises(Overloaded):
        opened.begin_merge(N1, key(b"late"), state(A, b"x"))


# -- limits --------------------------------------------------------------------------------------

SIZE_BYTES = len(key(b"00")) + len(state(A, b"x" * 100))


async def test_hint_over_quota_is_rejected_without_eviction():
    """What is on its way to the disk has taken its part of the quota."""
    opened = Opened(bytes_max=10 * SIZE_BYTES)
    commits = [
        opened.begin_merge((N1, N2)[number % 2], key(b"%02d" % number), state(A, b"x" * 100))
        for number in range(10)
    ]
    for target in (N1, N2):
        with pytest.raises(HintsFull) as caught:
            opened.begin_merge(target, key(b"10"), state(A, b"x"))
        assert caught.value.definite
    assert [await commit.error() for commit in commits] == [None] * 10
    assert (opened.store.quota.fullness, opened.store.quota.refused) == (1.0, 2)
    assert opened.store.counts == again(opened).counts == HintCounts(stored=10)
    assert opened.store.counts_by_target() == again(opened).counts_by_target() == {N1: 5, N2: 5}


async def test_full_store_accepts_smaller_hints_and_reuses_freed_space():
    opened = Opened(bytes_max=2 * SIZE_BYTES)
    for name in (b"01", b"02"):
        await opened.merge(N1, key(name), state(A, b"x" * 100))
    smaller = encode_siblings(
        decode_siblings(state(A, b"x" * 100)).write(A, value(b"y"), {A: 1}, 0)
    )
    await opened.merge(N1, key(b"01"), smaller)
    assert opened.store.get(N1, key(b"01")) == smaller
    with pytest.raises(HintsFull):
        opened.begin_merge(N1, key(b"03"), state(A, b"x" * 100))
    await opened.drop(N1, key(b"02"), state(A, b"x" * 100))
    await opened.merge(N1, key(b"03"), state(A, b"x" * 100))


async def test_store_over_quota_keeps_existing_hints():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"x" * 100))
    opened = Opened(opened.disk, bytes_max=1)
    with pytest.raises(HintsFull):
        opened.begin_merge(N1, LONG, state(A, b"x"))
    assert opened.order(N1) == [K]


async def test_failed_commit_releases_quota():
    opened = Opened(bytes_max=SIZE_BYTES)
    opened.engine.fail_next_commit(CommitFault.FULL)
    refused = opened.begin_merge(N1, key(b"01"), state(A, b"x" * 100))
    assert isinstance(await refused.error(), CommitFailed)
    await opened.merge(N1, key(b"02"), state(A, b"x" * 100))


async def test_replacement_during_delivery_stays_within_quota():
    opened = Opened(bytes_max=2 * SIZE_BYTES)
    held = state(A, b"x" * 100)
    await opened.merge(N1, key(b"01"), held)
    await opened.merge(N1, key(b"02"), held)
    opened.store.remove_delivered(N1, key(b"01"), held, CommitWaiter())
    await opened.merge(N1, key(b"01"), superseding(held, b"y" * 50))
    assert opened.store.total_bytes <= 2 * SIZE_BYTES


def superseding(held, *texts):
    """A state in which one write replaces all of another, and others stand beside it."""
    after = decode_siblings(held)
    after = after.write(B, value(texts[0]), after.context(), 0)
    for text in texts[1:]:
        after = after.write(B, value(text), {}, 0)
    return encode_siblings(after)


@pytest.mark.parametrize(
    ("limit", "held", "more"),
    [
        ({"siblings_max": 3}, (b"1", b"2"), (b"3", b"4")),
        ({"siblings_bytes_max": 1_000}, (b"1" * 600,), (b"2" * 600,)),
    ],
)
async def test_merge_exceeding_hint_limits_is_rejected(limit, held, more):
    opened = Opened(**limit)
    await opened.merge(N1, K, state(A, *held))
    error = await opened.begin_merge(N1, K, state(B, *more)).error()
    assert isinstance(error, BadRequest)
    assert error.definite
    assert opened.store.get(N1, K) == state(A, *held)
    assert opened.store.counts == HintCounts(stored=1)
    await opened.merge(N1, key(b"2"), state(B, *more))
    resolved = superseding(state(A, *held), *more)
    await opened.merge(N1, K, resolved)
    assert opened.store.get(N1, K) == resolved


async def test_oversized_hint_accepts_merge_that_does_not_grow_it():
    opened = Opened()
    held = state(A, b"1", b"2", b"3", b"4")
    await opened.merge(N1, K, held)
    opened = Opened(opened.disk, siblings_max=2)
    await opened.merge(N1, K, superseding(held, b"5", b"6", b"7"))
    assert len(texts(opened.store.get(N1, K))) == 3


async def test_hint_exceeding_disk_space_does_not_fail_others():
    """A small write makes a large hint where it joins one."""
    opened = Opened()
    large = key(b"large")
    await opened.merge(N1, large, state(A, b"x" * 5 * 2**20))
    opened.engine.fail_next_commit(CommitFault.FULL, after=1)
    names = [key(b"1"), large, key(b"2")]
    commits = [opened.begin_merge(N1, name, state(B, b"y")) for name in names]
    errors = [await commit.error() for commit in commits]
    assert [type(error) for error in errors] == [type(None), NoDiskSpace, type(None)]


async def test_expire_removes_hint_only_if_unchanged():
    opened = Opened()
    clock = clock_of(state(A, b"1"))
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, K, state(B, b"2"))
    await opened.merge(N1, LONG, state(A, b"1"))
    for name in (K, LONG):
        commit = CommitWaiter()
        opened.store.expire(N1, name, clock, commit)
        assert await commit.error() is None
    assert opened.order(N1) == [K]
    assert opened.store.counts == HintCounts(stored=3, superseded=1, expired=1)


async def test_oldest_rows_are_in_arrival_order_across_targets():
    opened = Opened()
    names = [key(b"%02d" % number) for number in range(40)]
    for number, name in enumerate(names):
        await opened.merge((N1, N12, N2)[number % 3], name, state(A, b"x"))
    await opened.merge(N1, names[0], state(B, b"y"))
    assert [row.key for row in opened.store.oldest_rows()] == [*names[1:], names[0]]


# -- waiting -------------------------------------------------------------------------------------


async def test_backlog_empties_after_delivery_or_expiry():
    opened = Opened()
    await opened.merge(N1, key(b"1"), state(A, b"x"))
    await opened.merge(N2, key(b"2"), state(A, b"x"), hinted_at_ms=0)
    backlog = opened.store.track_backlog()
    await opened.merge(N1, key(b"3"), state(A, b"x"))
    assert backlog.left == {N1: 1, N2: 1}
    await opened.drop(N1, key(b"3"), state(A, b"x"))
    await opened.drop(N1, key(b"1"), state(A, b"x"))
    assert backlog.left == {N2: 1}
    assert not backlog.empty.is_set()
    opened.store.expire(N2, key(b"2"), clock_of(state(A, b"x")), CommitWaiter())
    await backlog.empty.wait()
    opened.store.untrack_backlog(backlog)


async def test_backlog_tracks_hint_across_merges():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"x"))
    backlog = opened.store.track_backlog()
    await opened.merge(N1, K, state(B, b"y"))
    assert not backlog.empty.is_set()
    joined = opened.store.get(N1, K)
    assert joined is not None
    await opened.drop(N1, K, joined)
    assert backlog.empty.is_set()


async def test_backlog_of_empty_store_is_empty():
    assert Opened().store.track_backlog().empty.is_set()


# -- what cannot be read -------------------------------------------------------------------------


def rot(opened, table, storage_key):
    record = opened.disk.get(table, storage_key)
    assert record is not None
    opened.disk.corrupt(table, storage_key, random.Random(1))


async def test_corrupt_hint_reads_as_missing_and_is_removed():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, key(b"2"), state(A, b"2"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    for _ in range(2):
        assert opened.store.get(N1, K) is None
    await opened.settle()
    assert opened.order(N1) == [key(b"2")]
    assert opened.store.corrupted == 1
    assert opened.store.counts == HintCounts(stored=2, expired=1)
    assert again(opened).counts_by_target() == opened.store.counts_by_target() == {N1: 1}


async def test_write_replaces_corrupt_hint():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    backlog = opened.store.track_backlog()
    await opened.merge(N1, K, state(B, b"2"))
    assert opened.store.get(N1, K) == state(B, b"2")
    assert opened.store.counts == HintCounts(stored=2, expired=1)
    assert opened.order(N1) == [K]
    assert backlog.empty.is_set()


async def test_corrupt_row_is_rebuilt_from_record():
    opened = Opened()
    keys = [key(b"1"), key(b"2"), key(b"3")]
    for encoded in keys:
        await opened.merge(N1, encoded, state(A, b"x"))
    rot(opened, Table.HINT_ORDER, order_row_storage_key(N1, 2))
    opened = Opened(opened.disk)
    assert opened.order(N1) == [keys[0], keys[2]]
    await opened.settle()
    assert opened.order(N1) == keys
    assert opened.store.counts_by_target() == {N1: 3}
    assert opened.store.counts == HintCounts(stored=3)


async def test_corrupt_ledger_is_rebuilt_from_stored_hints():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, K, state(B, b"2"))
    rot(opened, Table.META, b"hints")
    assert again(opened).counts == HintCounts(stored=1)


@pytest.mark.parametrize("first", ["row", "record", "merge"])
async def test_hint_with_corrupt_record_and_row_is_counted_once(first):
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    rot(opened, Table.HINT_ORDER, order_row_storage_key(N1, 1))

    def look(what):
        if what == "row":
            opened.order(N1)
        elif what == "record":
            opened.store.get(N1, K)
        else:
            opened.begin_merge(N1, K, state(B, b"2"))

    for what in sorted(("row", "record", "merge"), key=lambda what: what != first):
        look(what)
        await opened.settle()
    assert opened.store.counts == HintCounts(stored=2, expired=1)
    assert opened.store.counts_by_target() == {N1: 1}
    assert opened.order(N1) == [K]


def rot_whole(opened, encoded, sequence):
    rot(opened, Table.HINTS, storage_key_of_hint(N1, encoded))
    rot(opened, Table.HINT_ORDER, order_row_storage_key(N1, sequence))


async def test_one_scan_repairs_all_corrupt_hints():
    opened = Opened()
    keys = [LONG, K, key(b"3"), key(b"4"), key(b"5")]
    for encoded in keys:
        await opened.merge(N1, encoded, state(A, b"x"))
    rot_whole(opened, LONG, 1)
    rot_whole(opened, K, 2)
    rot(opened, Table.HINT_ORDER, order_row_storage_key(N1, 3))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, keys[3]))
    opened.order(N1)
    await opened.settle()
    assert opened.order(N1) == [keys[2], keys[4]]
    storage_keys = [storage_key for storage_key, _ in opened.disk.scan(Table.HINTS, b"", None, 10)]
    assert storage_keys == [storage_key_of_hint(N1, keys[2]), storage_key_of_hint(N1, keys[4])]
    assert opened.store.counts == HintCounts(stored=5, expired=3)
    assert again(opened).counts_by_target() == opened.store.counts_by_target() == {N1: 2}


async def test_write_fails_if_pending_repair_fails():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    opened.engine.fail_next_commit(CommitFault.FULL)
    assert isinstance(await opened.begin_merge(N1, K, state(B, b"2")).error(), CommitFailed)
    await opened.merge(N1, K, state(B, b"3"))
    assert opened.store.get(N1, K) == state(B, b"3")
    assert opened.store.counts == again(opened).counts == HintCounts(stored=2, expired=1)


async def test_has_hint_ignores_and_removes_corrupt_record():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, key(b"2"), state(A, b"2"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    opened.disk.apply(DeleteRow(Table.HINT_ORDER, order_row_storage_key(N1, 1)))
    opened = Opened(opened.disk)
    assert not opened.store.has_hint(K)
    await opened.settle()
    assert opened.disk.get(Table.HINTS, storage_key_of_hint(N1, K)) is None
    assert opened.order(N1) == [key(b"2")]


async def test_corrupt_row_is_counted_once_across_repeated_reads():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, key(b"2"), state(A, b"2"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    rot(opened, Table.HINT_ORDER, order_row_storage_key(N1, 1))

    def look():
        opened.order(N1)

    opened.store.merge(N1, key(b"3"), state(A, b"3"), 1_000, lambda _: look())
    await asyncio.sleep(0)  # its batch is under way: what is found now waits for the next
    opened.order(N1)
    await opened.settle()
    assert opened.store.counts == HintCounts(stored=3, expired=1)
    assert opened.store.counts_by_target() == {N1: 2}


# -- listing -------------------------------------------------------------------------------------


def listed(opened, target, partition, bucket=b"", limit=100):
    """The keys of all pages, one after the other."""
    found, after, more = [], b"", True
    while more:
        page, more = opened.store.keys(target, partition, bucket, after, limit)
        assert len(page) <= limit
        assert all(opened.store.get(target, key) == state for key, state in page)
        found += [key for key, _ in page]
        after = found[-1] if found else b""
    return found


@pytest.mark.parametrize("limit", [1, 2, 100])
async def test_hints_are_listed_by_partition_and_bucket(limit):
    opened = Opened()
    long = [LONG, LONG + b"1", LONG + b"2"]
    mine = [key(b"%d" % number, b"mine") for number in range(4)]
    for name in [*mine, *long, K]:
        await opened.merge(N1, name, state(A, name[-5:]))
    await opened.merge(N2, key(b"other", b"mine"), state(A, b"1"))
    await opened.merge(N12, key(b"another", b"mine"), state(A, b"1"))
    assert listed(opened, N1, 7, key(b"k", b"mine")[:-1], limit) == mine
    assert listed(opened, N1, 7, limit=limit) == [K, *mine]
    assert sorted(listed(opened, N1, 8, limit=limit)) == long
    assert listed(opened, N1, 6) == listed(opened, N2, 8) == []


async def test_corrupt_hints_are_not_listed():
    opened = Opened()
    names = [key(b"%d" % number) for number in range(6)]
    for name in names:
        await opened.merge(N1, name, state(A, b"1"))
    for name in names[1:4]:
        rot(opened, Table.HINTS, storage_key_of_hint(N1, name))
    assert listed(opened, N1, 7, limit=1) == [names[0], *names[4:]]


async def test_failing_observer_does_not_block_later_hints():
    problems = []
    asyncio.get_running_loop().set_exception_handler(lambda _, problem: problems.append(problem))

    def fail(_key, _state):
        raise ValueError

    opened = Opened()
    opened.store.on_stored.append(fail)
    async with asyncio.timeout(1):
        for target in (N1, N2):
            await opened.merge(target, K, state(A, b"1"))
    assert len(problems) == 2

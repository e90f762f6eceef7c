"""What a node keeps for others."""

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
from tests.unit.storage.samples import A, B, Told, key, state, texts, value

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
        told = Told()
        self.store.merge(target, key, incoming, hinted_at_ms, told)
        return told

    async def merge(self, target, key, incoming, hinted_at_ms=1_000):
        assert await self.begin_merge(target, key, incoming, hinted_at_ms).error() is None

    async def drop(self, target, key, delivered):
        told = Told()
        self.store.remove_delivered(target, key, delivered, told)
        assert not told.is_told
        assert await told.error() is None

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
async def test_a_hint_is_kept_by_target_and_key(key):
    opened = Opened()
    await opened.merge(N1, key, state(A, b"1"))
    assert opened.store.get(N1, key) == state(A, b"1")
    assert opened.store.get(N2, key) is None
    assert opened.store.get(N12, key) is None
    assert again(opened).get(N1, key) == state(A, b"1")


async def test_a_second_write_joins_the_hint_and_supersedes_it():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, K, state(B, b"2"))
    assert texts(opened.store.get(N1, K)) == [value(b"1"), value(b"2")]
    assert opened.store.counts_by_target() == {N1: 1}
    assert opened.store.counts == HintCounts(stored=2, superseded=1)


async def test_writes_that_wait_together_join_one_after_the_other():
    opened = Opened()
    tolds = [opened.begin_merge(N1, K, state(actor, b"x")) for actor in (A, B)]
    assert [await told.error() for told in tolds] == [None, None]
    assert len(texts(opened.store.get(N1, K))) == 2
    assert opened.engine.commit_counts.batches == 1
    assert opened.store.counts == HintCounts(stored=2, superseded=1)


async def test_a_write_that_adds_nothing_is_no_hint_more():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1", b"2"))
    await opened.merge(N1, K, state(A, b"1", b"2"))
    assert opened.store.counts == HintCounts(stored=1)
    assert opened.engine.commit_counts.batches == 1


async def test_a_hint_that_does_not_decode_is_refused():
    opened = Opened()
    for name, encoded in ((K, b"garbage"), (b"garbage", state(A, b"1"))):
        with pytest.raises(CodecError):
            opened.begin_merge(N1, name, encoded)
    assert again(opened).counts_by_target() == {}


async def test_hints_are_refused_while_too_much_waits_for_the_disk():
    opened = Opened(queued_bytes_max=1_000)
    first = opened.begin_merge(N1, K, state(A, b"1" * 2_000))
    with pytest.raises(Overloaded):
        opened.begin_merge(N1, key(b"2"), state(A, b"1"))
    assert await first.error() is None
    await opened.merge(N1, key(b"2"), state(A, b"1"))


async def test_a_hint_that_the_disk_does_not_give_fails_no_other(monkeypatch):
    opened = Opened()
    read = opened.engine.get

    def get(table, storage_key):
        if storage_key == storage_key_of_hint(N1, K):
            raise StorageError("a bad page")
        return read(table, storage_key)

    monkeypatch.setattr(opened.engine, "get", get)
    told = [opened.begin_merge(*name, state(A, b"1")) for name in [(N1, K), (N2, K)]]
    assert [type(await one.error()) for one in told] == [StorageError, type(None)]
    assert opened.store.counts_by_target() == {N2: 1}


async def test_a_stand_in_lists_keys_of_buckets_with_the_longest_names():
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


async def test_many_writes_that_join_a_large_hint_take_several_commits():
    """Each join reads the whole hint, and the event loop waits for the joins of one commit."""
    opened = Opened(siblings_max=1000)
    await opened.merge(N1, K, state(A, b"x" * 2**20))
    before = opened.engine.commit_counts.batches
    actors = [Actor(b"%08d" % number) for number in range(20)]
    told = [opened.begin_merge(N1, K, state(actor, b"small")) for actor in actors]
    assert [await one.error() for one in told] == [None] * len(told)
    assert opened.engine.commit_counts.batches - before >= 20 * 2**20 // BATCH_BYTES_MAX
    assert len(texts(opened.store.get(N1, K))) == 21


async def test_a_large_hint_is_kept_while_little_waits_for_the_disk():
    opened = Opened(queued_bytes_max=10_000)
    tolds = [
        opened.begin_merge(N1, key(b"%d" % size), state(A, b"v" * size)) for size in (2_000, 9_500)
    ]
    assert {await told.error() for told in tolds} == {None}


async def test_hints_are_kept_for_a_bounded_number_of_nodes():
    opened = Opened()
    tolds = [
        opened.begin_merge(NodeId(f"n{number}"), K, state(A, b"1")) for number in range(TARGETS_MAX)
    ]
    assert {await told.error() for told in tolds} == {None}
    with pytest.raises(HintsFull):
        opened.begin_merge(NodeId("other"), K, state(A, b"1"))
    await opened.merge(NodeId("n0"), K, state(B, b"2"))


async def test_hints_on_their_way_count_among_the_nodes_they_are_for():
    opened = Opened()
    opened.engine.fail_next_commit(CommitFault.FULL)
    tolds = [
        opened.begin_merge(NodeId(f"n{number}"), K, state(A, b"1")) for number in range(TARGETS_MAX)
    ]
    with pytest.raises(HintsFull):
        opened.begin_merge(NodeId("other"), K, state(A, b"1"))
    tolds.append(opened.begin_merge(NodeId("n0"), K, state(B, b"2")))
    assert {type(await told.error()) for told in tolds} == {NoDiskSpace}
    await opened.merge(NodeId("other"), K, state(A, b"1"))


async def test_what_is_held_is_counted_and_counted_again_after_a_restart():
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


async def test_a_hint_counts_once_it_is_durable():
    opened = Opened()
    told = opened.begin_merge(N1, K, state(A, b"1"))
    assert opened.store.counts_by_target() == {}
    await told.error()
    assert opened.store.counts_by_target() == {N1: 1}


async def test_a_hint_speaks_of_its_key_from_the_moment_it_comes_until_it_is_gone():
    opened = Opened()
    assert not opened.store.has_hint(K)
    told = opened.begin_merge(N1, K, state(A, b"1"))
    assert opened.store.has_hint(K)
    await told.error()
    assert opened.store.has_hint(K)
    assert not opened.store.has_hint(LONG)
    await opened.drop(N1, K, state(A, b"1"))
    assert not opened.store.has_hint(K)
    opened.engine.fail_next_commit(CommitFault.FULL)
    await opened.begin_merge(N1, K, state(A, b"1")).error()
    assert not opened.store.has_hint(K)


async def test_whoever_asks_is_told_of_each_hint_that_comes_and_goes():
    there = Counter()

    def count(key, change):
        there[key] += change

    def open_again(disk):
        there.clear()
        opened = Opened(disk)
        opened.store = HintStore(opened.engine, partition_of, bytes_max=2**20, on_change=count)
        return opened

    opened = open_again(SimulatedDisk())
    told = opened.begin_merge(N1, K, state(A, b"1"))
    assert there == {K: 1}
    await told.error()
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
    opened.store.expire(N1, K, clock_of(opened.store.get(N1, K)), Told())
    await opened.settle()
    assert there == {K: 0}


async def test_a_hint_that_goes_is_told_before_the_disk_has_lost_it():
    told = []
    opened = Opened()
    opened.store = HintStore(
        opened.engine,
        partition_of,
        on_change=lambda key, change: told.append((change, opened.store.get(N1, key) is not None)),
    )
    await opened.merge(N1, K, state(A, b"1"))
    told.clear()
    await opened.drop(N1, K, state(A, b"1"))
    assert told == [(0, True), (-1, False)]


async def test_a_hint_whose_key_cannot_be_read_is_told_as_one_without():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    rot(opened, Table.HINT_ORDER, order_row_storage_key(N1, 1))
    told = []
    HintStore(opened.engine, partition_of, on_change=lambda *change: told.append(change))
    assert told == [(b"", 1)]


# -- order ---------------------------------------------------------------------------------------


async def test_hints_are_delivered_in_the_order_in_which_they_came():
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


async def test_a_hint_that_more_is_joined_to_moves_to_the_end_also_after_a_restart():
    opened = Opened()
    for name in (b"1", b"2", b"3"):
        await opened.merge(N1, key(name), state(A, b"x"))
    opened = Opened(opened.disk)
    await opened.merge(N1, key(b"1"), state(B, b"y"))
    assert opened.order(N1) == [key(b"2"), key(b"3"), key(b"1")]


# -- delivery ------------------------------------------------------------------------------------


async def test_a_delivered_hint_is_dropped():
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
async def test_a_hint_to_which_more_has_come_stays(durable):
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    told = opened.begin_merge(N1, K, state(B, b"2"))
    if durable:
        await told.error()
        await opened.drop(N1, K, state(A, b"1"))
        assert opened.store.counts == HintCounts(stored=2, superseded=1)
    else:
        # What is dropped goes before what comes in the same commit.
        await opened.drop(N1, K, state(A, b"1"))
        assert opened.store.counts == HintCounts(stored=2, delivered=1)
    assert value(b"2") in texts(opened.store.get(N1, K))
    assert opened.store.counts_by_target() == {N1: 1}


async def test_dropping_what_is_not_there_is_done_soon():
    opened = Opened()
    await opened.drop(N1, K, state(A, b"1"))
    assert opened.store.counts_by_target() == {}
    assert opened.store.counts == HintCounts()


# -- failing disks -------------------------------------------------------------------------------


async def test_nothing_of_a_commit_that_failed_counts():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    opened.engine.fail_next_commit(CommitFault.FULL)
    told = opened.begin_merge(N1, K, state(B, b"2"))
    assert isinstance(await told.error(), CommitFailed)
    assert opened.store.get(N1, K) == state(A, b"1")
    assert opened.store.counts == again(opened).counts == HintCounts(stored=1)
    await opened.merge(N1, K, state(B, b"3"))
    assert texts(opened.store.get(N1, K)) == [value(b"1"), value(b"3")]


async def test_on_a_full_disk_what_is_delivered_goes_without_what_comes():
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


async def test_closing_finishes_what_was_taken():
    opened = Opened()
    tolds = [
        opened.begin_merge(N1, key(b"%d" % number), state(A, b"x" * 2**20)) for number in range(10)
    ]
    await opened.store.close()
    assert all(told.is_told for told in tolds)
    assert again(opened).counts_by_target() == {N1: 10}


async def test_a_closed_store_refuses_a_hint_definitely():
    opened = Opened()
    await opened.store.close()
    with pytest.raises(Overloaded):
        opened.begin_merge(N1, key(b"late"), state(A, b"x"))


# -- limits --------------------------------------------------------------------------------------

SIZE_BYTES = len(key(b"00")) + len(state(A, b"x" * 100))


async def test_a_hint_over_the_quota_is_refused_and_none_is_dropped_for_it():
    """What is on its way to the disk has taken its part of the quota."""
    opened = Opened(bytes_max=10 * SIZE_BYTES)
    tolds = [
        opened.begin_merge((N1, N2)[number % 2], key(b"%02d" % number), state(A, b"x" * 100))
        for number in range(10)
    ]
    for target in (N1, N2):
        with pytest.raises(HintsFull) as caught:
            opened.begin_merge(target, key(b"10"), state(A, b"x"))
        assert caught.value.definite
    assert [await told.error() for told in tolds] == [None] * 10
    assert (opened.store.quota.fullness, opened.store.quota.refused) == (1.0, 2)
    assert opened.store.counts == again(opened).counts == HintCounts(stored=10)
    assert opened.store.counts_by_target() == again(opened).counts_by_target() == {N1: 5, N2: 5}


async def test_a_full_store_takes_what_needs_no_more_space_and_what_deliveries_leave():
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


async def test_a_store_that_holds_more_than_it_may_keeps_it():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"x" * 100))
    opened = Opened(opened.disk, bytes_max=1)
    with pytest.raises(HintsFull):
        opened.begin_merge(N1, LONG, state(A, b"x"))
    assert opened.order(N1) == [K]


async def test_the_space_of_a_hint_that_the_disk_refused_is_free_again():
    opened = Opened(bytes_max=SIZE_BYTES)
    opened.engine.fail_next_commit(CommitFault.FULL)
    refused = opened.begin_merge(N1, key(b"01"), state(A, b"x" * 100))
    assert isinstance(await refused.error(), CommitFailed)
    await opened.merge(N1, key(b"02"), state(A, b"x" * 100))


async def test_what_replaces_a_hint_that_is_delivered_meanwhile_stays_within_the_quota():
    opened = Opened(bytes_max=2 * SIZE_BYTES)
    held = state(A, b"x" * 100)
    await opened.merge(N1, key(b"01"), held)
    await opened.merge(N1, key(b"02"), held)
    opened.store.remove_delivered(N1, key(b"01"), held, Told())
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
async def test_writes_that_would_outgrow_a_hint_together_are_refused_and_it_stays(
    limit, held, more
):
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


async def test_a_hint_past_its_limits_takes_what_does_not_add_to_it():
    opened = Opened()
    held = state(A, b"1", b"2", b"3", b"4")
    await opened.merge(N1, K, held)
    opened = Opened(opened.disk, siblings_max=2)
    await opened.merge(N1, K, superseding(held, b"5", b"6", b"7"))
    assert len(texts(opened.store.get(N1, K))) == 3


async def test_a_hint_that_does_not_fit_on_the_disk_fails_no_others():
    """A small write makes a large hint where it joins one."""
    opened = Opened()
    large = key(b"large")
    await opened.merge(N1, large, state(A, b"x" * 5 * 2**20))
    opened.engine.fail_next_commit(CommitFault.FULL, after=1)
    names = [key(b"1"), large, key(b"2")]
    tolds = [opened.begin_merge(N1, name, state(B, b"y")) for name in names]
    errors = [await told.error() for told in tolds]
    assert [type(error) for error in errors] == [type(None), NoDiskSpace, type(None)]


async def test_a_hint_goes_undelivered_unless_more_has_come_to_it():
    opened = Opened()
    clock = clock_of(state(A, b"1"))
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, K, state(B, b"2"))
    await opened.merge(N1, LONG, state(A, b"1"))
    for name in (K, LONG):
        told = Told()
        opened.store.expire(N1, name, clock, told)
        assert await told.error() is None
    assert opened.order(N1) == [K]
    assert opened.store.counts == HintCounts(stored=3, superseded=1, expired=1)


async def test_hints_for_all_are_told_in_the_order_in_which_they_came():
    opened = Opened()
    names = [key(b"%02d" % number) for number in range(40)]
    for number, name in enumerate(names):
        await opened.merge((N1, N12, N2)[number % 3], name, state(A, b"x"))
    await opened.merge(N1, names[0], state(B, b"y"))
    assert [row.key for row in opened.store.oldest_rows()] == [*names[1:], names[0]]


# -- waiting -------------------------------------------------------------------------------------


async def test_a_backlog_is_empty_when_all_that_was_held_is_gone_however():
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
    opened.store.expire(N2, key(b"2"), clock_of(state(A, b"x")), Told())
    await backlog.empty.wait()
    opened.store.untrack_backlog(backlog)


async def test_a_hint_that_more_is_joined_to_is_waited_for_until_it_is_gone_itself():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"x"))
    backlog = opened.store.track_backlog()
    await opened.merge(N1, K, state(B, b"y"))
    assert not backlog.empty.is_set()
    joined = opened.store.get(N1, K)
    assert joined is not None
    await opened.drop(N1, K, joined)
    assert backlog.empty.is_set()


async def test_a_backlog_of_nothing_is_empty():
    assert Opened().store.track_backlog().empty.is_set()


# -- what cannot be read -------------------------------------------------------------------------


def rot(opened, table, storage_key):
    record = opened.disk.get(table, storage_key)
    assert record is not None
    opened.disk.corrupt(table, storage_key, random.Random(1))


async def test_a_hint_that_cannot_be_read_is_missing_and_goes():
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


async def test_a_write_replaces_a_hint_that_cannot_be_read():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    backlog = opened.store.track_backlog()
    await opened.merge(N1, K, state(B, b"2"))
    assert opened.store.get(N1, K) == state(B, b"2")
    assert opened.store.counts == HintCounts(stored=2, expired=1)
    assert opened.order(N1) == [K]
    assert backlog.empty.is_set()


async def test_a_row_that_cannot_be_read_is_repaired_by_its_record():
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


async def test_a_ledger_that_cannot_be_read_begins_anew_with_what_is_held():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    await opened.merge(N1, K, state(B, b"2"))
    rot(opened, Table.META, b"hints")
    assert again(opened).counts == HintCounts(stored=1)


@pytest.mark.parametrize("first", ["row", "record", "merge"])
async def test_a_hint_whose_record_and_row_rot_is_accounted_for_once(first):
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


async def test_one_look_repairs_all_that_cannot_be_read_and_keeps_the_rest():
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


async def test_writes_wait_for_what_is_repaired_and_fail_if_it_cannot_be():
    opened = Opened()
    await opened.merge(N1, K, state(A, b"1"))
    rot(opened, Table.HINTS, storage_key_of_hint(N1, K))
    opened.engine.fail_next_commit(CommitFault.FULL)
    assert isinstance(await opened.begin_merge(N1, K, state(B, b"2")).error(), CommitFailed)
    await opened.merge(N1, K, state(B, b"3"))
    assert opened.store.get(N1, K) == state(B, b"3")
    assert opened.store.counts == again(opened).counts == HintCounts(stored=2, expired=1)


async def test_a_hint_that_cannot_be_read_speaks_of_nothing_and_goes():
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


async def test_a_row_that_rots_is_accounted_for_once_however_often_it_is_met():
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
async def test_hints_for_a_node_are_listed_by_partition_and_bucket(limit):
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


async def test_hints_that_cannot_be_read_are_not_listed():
    opened = Opened()
    names = [key(b"%d" % number) for number in range(6)]
    for name in names:
        await opened.merge(N1, name, state(A, b"1"))
    for name in names[1:4]:
        rot(opened, Table.HINTS, storage_key_of_hint(N1, name))
    assert listed(opened, N1, 7, limit=1) == [names[0], *names[4:]]

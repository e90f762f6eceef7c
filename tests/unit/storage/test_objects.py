"""The object store: local writes and merges from other replicas."""

import asyncio
import itertools

import pytest

from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import CodecError, CommitFailed, Overloaded
from dynamo.storage.derived_tables import DerivedTable
from dynamo.storage.memory_engine import CommitFault
from dynamo.storage.pages import PAGE_BYTES_MAX
from tests.unit.storage.samples import (
    TOMBSTONE,
    A,
    B,
    CommitWaiter,
    Opened,
    blind,
    deleted,
    key,
    objects_read_on_loop,
    state,
    texts,
    value,
    within,
    write_one,
)

pytestmark = pytest.mark.core

K = key(b"k")
LONG = b"k" * 600


# -- writes --------------------------------------------------------------------------------------


async def test_write_is_visible_once_durable():
    opened = Opened()
    commit = CommitWaiter()
    encoded = write_one(opened.store, K, blind(b"1"), commit)
    assert texts(encoded) == [value(b"1")]
    assert opened.store.get(K) is None
    assert await commit.error() is None
    assert opened.store.get(K) == encoded


@pytest.mark.parametrize("name", [b"k", LONG])
async def test_write_survives_restart(name):
    before = Opened()
    encoded = await before.write(key(name), blind(b"1"))
    assert Opened(before.disk).store.get(key(name)) == encoded


async def test_failing_table_and_observer_do_not_keep_a_write_from_ending():
    problems = []
    asyncio.get_running_loop().set_exception_handler(lambda _, problem: problems.append(problem))

    def fail(*_arguments):
        raise ValueError

    class FailingTable(DerivedTable):
        follows_plain_changes = True

        def add_derived_operations(self, changes, batch):
            return lambda: fail

    opened = Opened()
    opened.store.add_derived_table(FailingTable())
    opened.store.on_stored.append(fail)
    async with asyncio.timeout(1):
        encoded = await opened.write(K, blind(b"1"))
    assert opened.store.get(K) == encoded
    assert len(problems) == 2


async def test_writes_of_a_key_in_one_group_build_on_each_other():
    opened = Opened()
    first, second = CommitWaiter(), CommitWaiter()
    context = decode_siblings(write_one(opened.store, K, blind(b"1"), first)).context()
    write_one(opened.store, K, blind(b"2"), second)
    last = await opened.write(K, within(context, b"3"))
    assert first.is_done
    assert second.is_done
    assert texts(last) == [value(b"2"), value(b"3")]
    assert opened.store.get(K) == last


async def test_write_builds_on_pending_commit():
    opened = Opened()
    first = CommitWaiter()
    engine = opened.engine
    write_one(opened.store, K, blind(b"1"), first)
    assert await first.error() is None
    write_one(opened.store, K, blind(b"2"), CommitWaiter())
    assert texts(await opened.write(K, blind(b"3"))) == [value(b"1"), value(b"2"), value(b"3")]
    assert engine.queued_bytes == 0


async def test_noop_update_completes_without_commit():
    opened = Opened()
    encoded = await opened.write(K, blind(b"1"))
    commit = CommitWaiter()
    assert write_one(opened.store, K, lambda siblings, actor, floor: siblings, commit) == encoded
    assert opened.engine.queued_bytes == 0
    assert not commit.is_done
    assert await commit.error() is None


async def test_rejected_write_has_no_effect():
    opened = Opened(queued_bytes_max=1000)
    commit = CommitWaiter()
    write_one(opened.store, K, blind(b"1" * 1000), commit)
    with pytest.raises(Overloaded):
        write_one(opened.store, K, blind(b"2"), CommitWaiter())
    with pytest.raises(Overloaded):
        opened.store.merge(K, state(A, b"3"), CommitWaiter())
    assert await commit.error() is None
    assert texts(await opened.write(K, blind(b"4"))) == sorted([value(b"1" * 1000), value(b"4")])


async def test_failing_update_has_no_effect():
    opened = Opened()

    def refuse(*_):
        raise ValueError("too many siblings")

    with pytest.raises(ValueError, match="too many siblings"):
        write_one(opened.store, K, refuse, CommitWaiter())
    assert texts(await opened.write(K, blind(b"1"))) == [value(b"1")]


async def test_value_of_failed_write_is_stored_by_write_that_builds_on_it():
    opened = Opened()
    opened.engine.fail_next_commit(CommitFault.FULL)
    first = CommitWaiter()
    write_one(opened.store, K, blind(b"1"), first)
    await opened.write(K, blind(b"2"))
    assert isinstance(await first.error(), CommitFailed)
    assert texts(opened.store.get(K)) == [value(b"1"), value(b"2")]


async def test_failed_write_reverts_to_durable_state():
    opened = Opened()
    durable = await opened.write(K, blind(b"1"))
    opened.engine.fail_next_commit(CommitFault.FULL)
    failing = CommitWaiter()
    write_one(opened.store, K, blind(b"2"), failing)
    assert isinstance(await failing.error(), CommitFailed)
    assert opened.store.get(K) == durable
    assert texts(await opened.write(K, blind(b"3"))) == [value(b"1"), value(b"3")]


# -- merges --------------------------------------------------------------------------------------


async def test_first_merge_stores_state_unchanged():
    opened = Opened()
    await opened.merge(K, state(A, b"1"))
    assert opened.store.get(K) == state(A, b"1")


async def test_concurrent_states_become_siblings():
    opened = Opened()
    await opened.merge(K, state(A, b"1"))
    await opened.merge(K, state(B, b"2"))
    assert texts(opened.store.get(K)) == [value(b"1"), value(b"2")]


async def test_newer_state_wins_in_either_merge_order():
    opened = Opened()
    old = EMPTY.write(A, value(b"1"), {}, 0)
    new = encode_siblings(old.write(B, value(b"2"), old.context(), 0))
    await opened.merge(K, encode_siblings(old))
    await opened.merge(K, new)
    assert opened.store.get(K) == new
    opened.store.merge(K, encode_siblings(old), CommitWaiter())
    assert opened.engine.queued_bytes == 0
    await opened.merge(K, encode_siblings(old))
    assert opened.store.get(K) == new


@pytest.mark.parametrize("incoming", [state(A, b"1"), b""])
async def test_known_state_is_not_stored_again(incoming):
    opened = Opened()
    await opened.merge(K, state(A, b"1"))
    commit = CommitWaiter()
    opened.store.merge(K, incoming, commit)
    assert opened.engine.queued_bytes == 0
    assert not commit.is_done
    assert await commit.error() is None


async def test_duplicate_merge_waits_for_pending_commit():
    opened = Opened()
    first, second = CommitWaiter(), CommitWaiter()
    opened.store.merge(K, state(A, b"1"), first)
    queued_bytes = opened.engine.queued_bytes
    opened.store.merge(K, state(A, b"1"), second)
    assert opened.engine.queued_bytes == queued_bytes
    await first.error()
    assert second.is_done
    assert opened.store.get(K) == state(A, b"1")


async def test_failed_commit_notifies_all_waiters():
    opened = Opened()
    opened.engine.fail_next_commit(CommitFault.FULL)
    first, second, third = CommitWaiter(), CommitWaiter(), CommitWaiter()
    opened.store.merge(K, state(A, b"1"), first)
    opened.store.merge(K, state(A, b"1"), second)
    opened.store.merge(K, state(B, b"2"), third)
    assert isinstance(await first.error(), CommitFailed)
    assert isinstance(await second.error(), CommitFailed)
    assert await third.error() is None
    assert texts(opened.store.get(K)) == [value(b"1"), value(b"2")]


async def test_tombstone_is_stored_like_any_value():
    opened = Opened()
    await opened.merge(K, deleted(A))
    assert texts(opened.store.get(K)) == [TOMBSTONE]


@pytest.mark.parametrize("held", [False, True])
@pytest.mark.parametrize("cut", [1, 4, 5, 20, 30])
async def test_undecodable_state_is_rejected(held, cut):
    opened = Opened()
    if held:
        await opened.merge(K, state(A, b"1"))
    bad = state(B, b"2")[:-cut] if cut < 30 else b"garbage, as it may come from a peer"
    with pytest.raises(CodecError):
        opened.store.merge(K, bad, CommitWaiter())
    assert opened.store.get(K) == (state(A, b"1") if held else None)
    assert opened.engine.queued_bytes == 0


async def test_undecodable_key_is_rejected():
    opened = Opened()
    with pytest.raises(CodecError):
        opened.store.merge(b"no key", state(A, b"1"), CommitWaiter())
    assert opened.engine.queued_bytes == 0


# -- losses --------------------------------------------------------------------------------------


numbers = itertools.count()


async def actor_of_a_write(opened):
    name = b"new%d" % next(numbers)
    (actor,) = decode_siblings(await opened.write(key(name), blind(b"1"))).entries
    return actor


async def test_actor_is_stable_without_data_loss():
    opened = Opened()
    assert await actor_of_a_write(opened) == await actor_of_a_write(opened)


async def test_restart_changes_actor():
    opened = Opened()
    assert await actor_of_a_write(opened) != await actor_of_a_write(Opened(opened.disk))


async def test_dropping_key_changes_actor_only_on_next_write_to_same_bucket():
    opened = Opened()
    (before,) = decode_siblings(await opened.write(K, blind(b"1"))).entries
    commit = CommitWaiter()
    assert opened.store.drop_unread_objects({K: 1}, commit) == 1
    assert await commit.error() is None
    assert opened.store.get(K) is None
    assert before in decode_siblings(await opened.write(key(b"k", b"other"), blind(b"1"))).entries
    (after,) = decode_siblings(await opened.write(K, blind(b"2"))).entries
    assert before != after == await actor_of_a_write(opened)


async def test_actor_changes_if_too_many_buckets_have_dropped_keys(monkeypatch):
    monkeypatch.setattr("dynamo.storage.dropped_buckets.BUCKETS_MAX", 2)
    opened = Opened()
    before = await actor_of_a_write(opened)
    opened.store.drop_unread_objects(
        {key(b"k", bucket): 1 for bucket in (b"cart", b"b", b"c")}, CommitWaiter()
    )
    assert await actor_of_a_write(opened) != before


async def test_a_failed_commit_changes_the_actor():
    opened = Opened()
    before = await actor_of_a_write(opened)
    opened.engine.fail_next_commit(CommitFault.FULL)
    failing = CommitWaiter()
    opened.store.merge(K, state(A, b"1"), failing)
    await failing.error()
    assert await actor_of_a_write(opened) != before


@pytest.mark.parametrize("access", ["get", "merge", "write", "keys", "buckets"])
async def test_corrupt_record_reads_as_missing_and_changes_actor(access):
    opened = Opened()
    await opened.write(K, blind(b"1"))
    before = await actor_of_a_write(opened)
    opened.corrupt(K)
    match access:
        case "get":
            assert opened.store.get(K) is None
        case "merge":
            await opened.merge(K, state(A, b"2"))
            assert opened.store.get(K) == state(A, b"2")
        case "write":
            (actor,) = decode_siblings(await opened.write(K, blind(b"2"))).entries
            assert actor != before
        case "keys":
            assert K not in dict(opened.store.keys(7, b"", b"", 10)[0])
        case "buckets":
            assert (
                dict(opened.store.list_buckets_page(7, b"", b"", 10, lambda state: True)[0])[K]
                == b""
            )
    assert opened.store.corrupted == 1
    assert await actor_of_a_write(opened) != before


async def test_corrupt_record_is_counted_once_until_replaced():
    opened = Opened()
    await opened.write(K, blind(b"1"))
    opened.corrupt(K)
    opened.store.get(K)
    actor = await actor_of_a_write(opened)
    opened.store.get(K)
    assert await actor_of_a_write(opened) == actor
    assert opened.store.corrupted == 1
    await opened.merge(K, state(A, b"2"))
    opened.corrupt(K)
    opened.store.get(K)
    assert await actor_of_a_write(opened) != actor
    assert opened.store.corrupted == 2


async def test_partition_with_any_record_is_not_empty():
    opened = Opened()
    assert opened.store.non_empty_partitions([6, 7, 8]) == []
    await opened.merge(K, deleted(A))
    assert opened.store.non_empty_partitions([6, 7, 8]) == [7]
    opened.corrupt(K)
    assert opened.store.get(K) is None
    assert opened.store.non_empty_partitions([6, 7, 8]) == [7]
    await opened.merge(K, state(A, bytes(PAGE_BYTES_MAX)))
    on_loop = objects_read_on_loop(opened.engine)
    assert opened.store.non_empty_partitions([6, 7, 8]) == [7]
    assert on_loop == []


async def test_dot_is_not_reused_after_restoring_collected_value():
    opened, commit = Opened(), CommitWaiter()
    dumped = await opened.write(K, blind(b"1"))
    context = decode_siblings(dumped).context()
    tombstone = await opened.write(
        K, lambda held, me, floor: held.write(me, TOMBSTONE, context, floor)
    )
    opened.store.collect_dead_objects([K], lambda _, state: state == tombstone, commit)
    assert await commit.error() is None
    await opened.merge(K, dumped)
    written = decode_siblings(await opened.write(K, blind(b"2")))
    assert texts(
        encode_siblings(written.supersede(decode_siblings(tombstone).version_vector()))
    ) == [value(b"2")]


# -- batches -------------------------------------------------------------------------------------


async def test_batch_with_duplicate_key_is_one_commit():
    opened, commit, other = Opened(), CommitWaiter(), key(b"other")
    states = [(K, state(A, b"1")), (other, state(A, b"2")), (K, state(B, b"3"))]
    opened.store.merge_batch(states, commit)
    assert await commit.error() is None
    assert texts(opened.store.get(K)) == [value(b"1"), value(b"3")]
    assert texts(opened.store.get(other)) == [value(b"2")]
    assert opened.engine.commit_counts.batches == 1


async def test_batch_fails_if_pending_commit_of_its_unchanged_key_fails():
    opened, commit = Opened(), CommitWaiter()
    opened.engine.fail_next_commit(CommitFault.FULL)
    opened.store.merge(K, state(A, b"1"), CommitWaiter())
    opened.store.merge_batch([(K, state(A, b"1")), (key(b"other"), state(A, b"2"))], commit)
    assert isinstance(await commit.error(), CommitFailed)


async def test_batch_of_large_states_is_split():
    opened, names = Opened(queued_bytes_max=2**25), [key(b"%d" % at) for at in range(4)]
    for name in names:
        await opened.write(name, blind(bytes(3 * 2**20)))
    commit = CommitWaiter()
    assert len(opened.store.write_batch([(name, blind(b"x")) for name in names], commit)) == 1
    assert await commit.error() is None
    commit, small, large = CommitWaiter(), key(b"small"), key(b"large")
    batch = [(small, blind(b"x")), (large, blind(bytes(5 * 2**20)))]
    assert len(opened.store.write_batch(batch, commit)) == 1
    assert (await commit.error(), opened.store.newest_state(large)) == (None, None)
    commit, batches = CommitWaiter(), opened.engine.commit_counts.batches
    opened.store.merge_batch([(name, state(B, b"y")) for name in names], commit)
    assert await commit.error() is None
    assert all(value(b"y") in texts(opened.store.get(name)) for name in names)
    assert opened.engine.commit_counts.batches == batches + 2


# -- lack of space -------------------------------------------------------------------------------


async def test_no_space_error_is_definite():
    opened, written, merged = Opened(), CommitWaiter(), CommitWaiter()
    opened.engine.fail_next_commit(CommitFault.FULL)
    encoded = write_one(opened.store, K, blind(b"1"), written)
    assert (await written.error()).definite
    opened.engine.fail_next_commit(CommitFault.FULL)
    opened.store.merge(K, encoded, merged)
    assert (await merged.error()).definite


async def test_no_space_error_is_indefinite_if_next_write_depends_on_it():
    opened, first = Opened(), CommitWaiter()
    opened.engine.fail_next_commit(CommitFault.FULL)
    write_one(opened.store, K, blind(b"1"), first)
    assert value(b"1") in texts(await opened.write(K, blind(b"2")))
    assert not (await first.error()).definite


async def test_failed_batch_with_duplicate_key_is_indefinite():
    opened, commit = Opened(), CommitWaiter()
    opened.engine.fail_next_commit(CommitFault.FULL)
    opened.store.write_batch([(K, blind(b"1")), (K, blind(b"2"))], commit)
    assert not (await commit.error()).definite

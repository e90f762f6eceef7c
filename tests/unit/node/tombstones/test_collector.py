"""Which nodes are asked before a deleted key is collected, and what blocks its collection."""

from dataclasses import replace

import pytest

from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.ids import Actor
from dynamo.core.reports.fields import KeyName
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import PeerLost
from dynamo.node.tombstones import collector
from dynamo.node.tombstones.answers import KEYS_MAX
from dynamo.node.tombstones.collector import NOT_CHECKED
from dynamo.node.tombstones.questions import SETTLING
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.tombstones import (
    ReadHeldPartitions,
    TombstoneCheck,
    TombstoneCollect,
    TombstoneStates,
)
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from tests.unit.node.tombstone_cluster import (
    DELETED,
    LIVE,
    NAMES,
    Cluster,
    is_blocked_by,
    key_named,
    record,
)


async def deleted_everywhere() -> Cluster:
    """A cluster in which all primaries have held a tombstone for the whole grace period."""
    cluster = Cluster()
    await cluster.delete()
    await cluster.settle()
    return cluster


# -- what is collected ---------------------------------------------------------------------------


async def test_tombstone_is_collected_on_all_primaries_with_owner_last() -> None:
    cluster = await deleted_everywhere()
    assert await cluster.owner.look() == {}
    assert cluster.holders() == []
    assert cluster.owner.counters.tombstones_collected == 1
    assert sorted(cluster.collects) == sorted(cluster.primaries)
    assert cluster.collects[-1] == cluster.primaries[0]


async def test_key_is_checked_once_and_only_on_its_primaries() -> None:
    cluster = await deleted_everywhere()
    await cluster.owner.look()
    asked = {name: cluster.asked[name, TombstoneCheck] for name in NAMES}
    assert asked == {name: int(name in cluster.primaries) for name in NAMES}


async def test_keys_of_many_partitions_are_checked_in_one_request() -> None:
    cluster = Cluster()
    keys = [key_named(b"k%d" % number) for number in range(200)]
    for key in keys:
        for name in cluster.owner.view.preference_list(key, 3).primaries:
            await cluster.members[name].store(key, DELETED)
    await cluster.settle()
    assert await cluster.owner.look() == {}
    assert cluster.asked[cluster.primaries[0], TombstoneCheck] == 1
    collected = cluster.owner.counters.tombstones_collected
    assert KEYS_MAX > collected > len(keys) / len(NAMES) / 2


async def test_recently_deleted_key_waits_without_any_check() -> None:
    cluster = Cluster()
    await cluster.settle()
    await cluster.delete()
    assert await cluster.owner.look() == {SETTLING: 1}
    assert not any(kind is TombstoneCheck for _, kind in cluster.asked)
    await cluster.settle()
    assert await cluster.owner.look() == {}


@pytest.mark.parametrize("is_restart", [False, True])
async def test_long_collection_pass_uses_latest_clock_poll(monkeypatch, is_restart: bool) -> None:
    monkeypatch.setattr(collector, "CHECKED_AT_ONCE", 2)
    monkeypatch.setattr(collector, "KEYS_MAX", 2)
    cluster = Cluster()
    owner, second = cluster.owner, cluster.members[cluster.primaries[1]]
    keys = [key_named(b"k%d" % number) for number in range(200)]
    keys = [key for key in keys if owner.partition_of(key) == owner.partition_of(cluster.key)][:8]
    for key in keys:
        for name in cluster.primaries:
            await cluster.members[name].store(key, DELETED)
    await cluster.settle()

    async def time_passes() -> None:
        if is_restart:
            second.start()
        else:  # in a long pass, other keys' writes reach every slot of the tracker
            for key in keys:
                second.watch.record_key_removal(key)
        await cluster.settle()

    cluster.before[owner.view.me, TombstoneCollect, 1] = time_passes
    assert await owner.look() == {}
    assert owner.counters.tombstones_collected == len(keys)


async def test_only_partition_owner_collects() -> None:
    cluster = await deleted_everywhere()
    for name in NAMES:
        if name != cluster.primaries[0]:
            assert await cluster.members[name].look() == {}
    assert len(cluster.holders()) == 3


async def test_reasons_do_not_exceed_the_total_if_a_key_was_written_since_the_last_pass() -> None:
    cluster = Cluster()
    await cluster.settle()
    await cluster.delete()
    assert await cluster.owner.look() == {SETTLING: 1}
    await cluster.owner.store(cluster.key, LIVE)
    report = cluster.owner.job.report()
    assert (report.owned, report.waits) == (0, [])


async def test_unchecked_tombstones_are_reported_as_such() -> None:
    cluster = await deleted_everywhere()
    report = cluster.owner.job.report()
    assert (report.held, report.owned, report.oldest_ms) == (1, 1, None)
    assert [(wait.reason, wait.count) for wait in report.waits] == [(NOT_CHECKED, 1)]
    another = cluster.members[cluster.primaries[1]].job.report()
    assert (another.held, another.owned, another.waits) == (1, 0, [])
    cluster.owner.view.reachable.discard(cluster.others[0])
    await cluster.round()
    await cluster.owner.look()
    assert cluster.owner.job.report().oldest_ms == 7


async def test_tombstone_entry_of_live_key_is_removed() -> None:
    cluster = await deleted_everywhere()
    storage_key = cluster.owner.disk.scan(Table.TOMBSTONES, b"", None, 1)[0][0]
    entry = cluster.owner.disk.get(Table.TOMBSTONES, storage_key)
    await cluster.owner.store(
        cluster.key, encode_siblings(EMPTY.write(Actor(b"B" * 8), b"", {}, 0))
    )
    assert cluster.owner.list.entry_count == 0
    assert entry is not None
    cluster.owner.disk.apply(PutRow(Table.TOMBSTONES, storage_key, entry))
    await cluster.owner.look()
    assert not any(kind is TombstoneCheck for _, kind in cluster.asked)
    await cluster.owner.store(key_named(b"other"), LIVE)  # committed after the entry's removal
    report = cluster.owner.job.report()
    assert (report.held, report.owned, report.waits) == (0, 0, [])


# -- what blocks collection ----------------------------------------------------------------------


async def test_unreachable_node_blocks_collection_without_any_check() -> None:
    cluster = await deleted_everywhere()
    cluster.owner.view.reachable.discard(cluster.others[0])
    await cluster.round()
    assert is_blocked_by(cluster.others[0], await cluster.owner.look())
    assert not any(kind is TombstoneCheck for _, kind in cluster.asked)
    [wait] = cluster.owner.job.report().waits
    assert wait.keys == [KeyName("default", "b", "k")]


async def test_replica_missing_tombstone_blocks_collection() -> None:
    cluster = Cluster()
    second, third = cluster.primaries[1:]
    for name in (cluster.primaries[0], third):
        await cluster.members[name].store(cluster.key, DELETED)
    await cluster.settle()
    assert is_blocked_by(second, await cluster.owner.look())
    await cluster.members[second].store(cluster.key, LIVE)
    assert is_blocked_by(second, await cluster.owner.look())
    assert len(cluster.holders()) == 3


async def test_recently_removed_value_blocks_collection() -> None:
    cluster = Cluster()
    late = cluster.members[cluster.primaries[1]]
    for name in cluster.primaries:
        await cluster.members[name].store(cluster.key, DELETED if name != late.view.me else LIVE)
    await cluster.settle()
    await late.forget(cluster.key, LIVE)
    await late.store(cluster.key, DELETED)
    assert await cluster.owner.look() == {SETTLING: 1}
    assert len(cluster.holders()) == 3
    await cluster.settle()
    assert await cluster.owner.look() == {}


async def test_copy_on_non_replica_blocks_collection() -> None:
    cluster = await deleted_everywhere()
    other = cluster.others[0]
    await cluster.members[other].store(cluster.key, LIVE)
    assert is_blocked_by(other, await cluster.owner.look())
    await cluster.members[other].forget(cluster.key, LIVE)
    assert await cluster.owner.look() == {SETTLING: 1}
    await cluster.settle()
    assert await cluster.owner.look() == {}


@pytest.mark.parametrize("is_primary", [True, False])
async def test_hint_on_any_node_blocks_collection(is_primary: bool) -> None:
    cluster = await deleted_everywhere()
    other, target = cluster.primaries[1] if is_primary else cluster.others[0], cluster.others[1]
    member = cluster.members[other]
    await member.keep_hint(cluster.key, LIVE, target)
    assert is_blocked_by(other, await cluster.owner.look())
    await member.deliver_hint(cluster.key, LIVE, target)
    assert await cluster.owner.look() == {SETTLING: 1}
    assert len(cluster.holders()) == 3
    await cluster.settle()
    assert await cluster.owner.look() == {}


async def test_check_drops_detached_writes_on_non_replica() -> None:
    cluster = await deleted_everywhere()
    member = cluster.members[cluster.others[0]]
    member.detached.append(cluster.key)
    assert await cluster.owner.look() == {}
    assert member.detached == []


async def test_a_process_that_restarted_since_the_last_round_delays_collection() -> None:
    cluster = await deleted_everywhere()
    for name in (cluster.primaries[1], cluster.others[0]):
        cluster.members[name].start()
        assert await cluster.owner.look() == {SETTLING: 1}
        await cluster.settle()
    assert await cluster.owner.look() == {}


async def test_membership_change_since_last_poll_blocks_collection() -> None:
    cluster = await deleted_everywhere()
    cluster.owner.view.publish_member_record(replace(record(NAMES[4]), incarnation=2))
    assert sum((await cluster.owner.look()).values()) == 1
    assert len(cluster.holders()) == 3


@pytest.mark.parametrize(
    "answer",
    [
        PeerLost("gone"),
        Done(),
        TombstoneStates([]),
        TombstoneStates([0, 0]),
        TombstoneStates([77]),
    ],
)
async def test_invalid_reply_blocks_collection(answer: Reply) -> None:
    cluster = await deleted_everywhere()
    other = cluster.primaries[1]
    cluster.before[other, TombstoneCheck, 1] = lambda: answer
    assert is_blocked_by(other, await cluster.owner.look())
    assert len(cluster.holders()) == 3


async def test_node_is_checked_per_key_if_partition_query_fails() -> None:
    cluster = await deleted_everywhere()
    other = cluster.others[0]
    cluster.before[other, ReadHeldPartitions, 1] = lambda: PeerLost("gone")
    cluster.before[other, TombstoneCheck, 1] = lambda: PeerLost("gone")
    assert is_blocked_by(other, await cluster.owner.look())


async def test_collect_request_is_retried_after_timeout():
    cluster = await deleted_everywhere()
    second = cluster.primaries[1]

    async def collect_and_lose_the_answer():
        await cluster.members[second].forget(cluster.key, DELETED)
        return PeerLost("no answer in time")

    cluster.before[second, TombstoneCollect, 1] = collect_and_lose_the_answer
    assert await cluster.owner.look() == {}
    assert cluster.holders() == []


async def test_value_written_after_check_is_not_collected() -> None:
    cluster = await deleted_everywhere()
    second = cluster.primaries[1]
    member = cluster.members[second]
    new = encode_siblings(EMPTY.write(Actor(b"actor--b"), b"", {}, 0))
    cluster.before[second, TombstoneCollect, 1] = lambda: member.objects.merge(
        cluster.key, new, lambda error: None
    )
    assert sum((await cluster.owner.look()).values()) == 1
    assert {second, cluster.primaries[0]} <= set(cluster.holders())

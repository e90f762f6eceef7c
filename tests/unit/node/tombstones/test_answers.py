"""A node's replies to tombstone collectors."""

import asyncio
import itertools

import pytest

from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, CodecError, DynamoError
from dynamo.node.tombstones.answers import (
    KEYS_MAX,
    PARTITIONS_MAX,
    TombstoneState,
    state_clock_digest,
)
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.tombstones import (
    HeldPartitions,
    ReadHeldPartitions,
    TombstoneCheck,
    TombstoneCollect,
    TombstonesKept,
    TombstoneStates,
)
from dynamo.storage.memory_engine import CommitFault
from dynamo.storage.tables import Table
from tests.unit.node.asking import ask
from tests.unit.node.tombstone_cluster import (
    DELETED,
    LIVE,
    PARTITIONS,
    A,
    Cluster,
    Member,
    key_named,
)

DIGEST = state_clock_digest(DELETED)


async def standing(member: Member, key: bytes, digest: bytes = DIGEST) -> TombstoneState:
    """The state that a node reports for a key. Removals in the current second count as recent."""
    reply = await member.asked(TombstoneCheck([key], [digest], *member.watch.now()))
    assert isinstance(reply, TombstoneStates)
    return TombstoneState(reply.states[0])


async def held(member: Member, since_s: float) -> list[int]:
    """The partitions in which the node may have held data since `since_s`."""
    question = ReadHeldPartitions(list(range(PARTITIONS)), member.starts, int(since_s * 1000))
    reply = await member.asked(question)
    assert isinstance(reply, HeldPartitions)
    return sorted(reply.partitions)


# -- keys ----------------------------------------------------------------------------------------


async def test_a_tombstone_is_settled_if_no_value_was_removed_recently() -> None:
    cluster = Cluster()
    member, key = cluster.owner, cluster.key
    assert await standing(member, key) is TombstoneState.MISSING
    await member.store(key, LIVE)
    assert await standing(member, key) is TombstoneState.OTHER
    await member.forget(key, LIVE)
    await member.store(key, DELETED)
    assert await standing(member, key) is TombstoneState.SETTLING
    cluster.now_s += 1
    assert await standing(member, key) is TombstoneState.SETTLED


async def test_surplus_copy_blocks_collection_until_removed_and_settled() -> None:
    cluster = Cluster()
    member, key = cluster.owner, cluster.key
    assert await standing(member, key, b"") is TombstoneState.SETTLED
    await member.store(key, LIVE)
    assert await standing(member, key, b"") is TombstoneState.SURPLUS
    await member.forget(key, LIVE)
    assert await standing(member, key, b"") is TombstoneState.SETTLING
    cluster.now_s += 1
    assert await standing(member, key, b"") is TombstoneState.SETTLED


async def test_hint_blocks_collection_until_removed_and_settled() -> None:
    cluster = Cluster()
    member, key = cluster.owner, cluster.key
    await member.store(key, DELETED)
    cluster.now_s += 1
    committed: asyncio.Future[object] = asyncio.get_running_loop().create_future()
    member.hints.merge(cluster.others[0], key, LIVE, 1, committed.set_result)
    assert await standing(member, key) is TombstoneState.HINT
    await committed
    assert await standing(member, key) is TombstoneState.HINT
    await member.deliver_hint(key, LIVE, cluster.others[0])
    assert await standing(member, key) is TombstoneState.SETTLING
    cluster.now_s += 1
    assert await standing(member, key) is TombstoneState.SETTLED


async def test_tombstone_check_drops_detached_writes() -> None:
    cluster = Cluster()
    cluster.owner.detached.append(cluster.key)
    await standing(cluster.owner, cluster.key)
    assert cluster.owner.detached == []


async def test_invalid_requests_are_rejected() -> None:
    answers, key = Cluster().owner.answers, key_named(b"k")
    many = [key] * (KEYS_MAX + 1)
    refused: list[Request] = [
        TombstoneCheck(many, [b""] * len(many), 1, 0),
        TombstoneCheck([key], [], 1, 0),
        TombstoneCollect(many, [b""] * len(many)),
        TombstoneCollect([key], []),
        ReadHeldPartitions([0] * (PARTITIONS_MAX + 1), 1, 0),
        ReadHeldPartitions([PARTITIONS], 1, 0),
    ]
    for request in refused:
        with pytest.raises(BadRequest):
            ask(answers, request)
    with pytest.raises(CodecError):
        ask(answers, TombstoneCheck([b"no key"], [b""], 1, 0))


async def test_check_compares_only_clock_and_reads_value_once() -> None:
    cluster = Cluster()
    member, key = cluster.owner, cluster.key
    small, large = (
        encode_siblings(EMPTY.write(A, encode_value(Value(body=body)), {}, 0))
        for body in (b"x", b"x" * 2**20)
    )
    assert state_clock_digest(small) == state_clock_digest(large) != state_clock_digest(None)
    await member.store(key, large)
    reads: list[bytes] = []
    get = member.engine.get

    def counted_get(table: Table, key: bytes) -> bytes | None:
        reads.append(key)
        return get(table, key)

    member.engine.get = counted_get  # type: ignore[method-assign]
    assert await standing(member, key, state_clock_digest(small)) is not TombstoneState.OTHER
    assert len(reads) == 1


# -- partitions ----------------------------------------------------------------------------------


def foreign_key(member: Member) -> bytes:
    """A key that the node does not replicate."""
    return next(
        key
        for key in (key_named(b"k%d" % number) for number in itertools.count())
        if member.view.me not in member.view.preference_list(key, 3).primaries
    )


async def test_held_partitions_include_recently_held_copies() -> None:
    cluster = Cluster()
    member = cluster.owner
    key = foreign_key(member)
    partition = member.partition_of(key)
    assert await held(member, cluster.now_s) == []
    member.objects.merge(key, LIVE, lambda error: None)  # uncommitted, but durable before the reply
    assert partition in await held(member, cluster.now_s)
    await member.forget(key, LIVE)
    assert partition in await held(member, cluster.now_s)
    cluster.now_s += 1
    assert await held(member, cluster.now_s) == []


async def test_held_partitions_include_recently_held_hints() -> None:
    cluster = Cluster()
    member, target = cluster.owner, cluster.primaries[1]
    member.hints.merge(target, cluster.key, LIVE, 1, lambda error: None)
    cluster.now_s += 1
    partition = member.partition_of(cluster.key)
    assert await held(member, cluster.now_s) == [partition]
    await member.deliver_hint(cluster.key, LIVE, target)
    assert await held(member, cluster.now_s) == [partition]
    cluster.now_s += 1
    assert await held(member, cluster.now_s) == []


async def test_all_partitions_count_as_held_after_detached_write_or_restart() -> None:
    cluster = Cluster()
    member = cluster.owner
    member.detached.append(cluster.key)
    assert await held(member, cluster.now_s) == list(range(PARTITIONS))
    member.detached.clear()
    assert await held(member, cluster.now_s) == []
    question = ReadHeldPartitions(list(range(PARTITIONS)), member.starts, 1_000_000)
    member.start()
    assert await member.asked(question) == HeldPartitions(question.partitions)


async def test_held_partitions_request_fails_on_disk_error() -> None:
    member = Cluster().owner
    member.engine.fail_next_commit(CommitFault.FLUSH)
    assert isinstance(await member.asked(ReadHeldPartitions([0], 1, 0)), DynamoError)


# -- collecting ----------------------------------------------------------------------------------


async def collect(member: Member, keys: list[bytes], digests: list[bytes]) -> Reply:
    return await member.asked(TombstoneCollect(keys, digests))


async def test_only_tombstones_with_the_given_digest_are_collected() -> None:
    cluster = Cluster()
    member, key = cluster.owner, cluster.key
    assert await collect(member, [], []) == TombstonesKept([])
    assert await collect(member, [key], [DIGEST]) == TombstonesKept([])  # the key is absent
    await member.store(key, LIVE)
    assert await collect(member, [key], [state_clock_digest(LIVE)]) == TombstonesKept([key])
    assert member.objects.get(key) == LIVE
    deleted = key_named(b"other")
    await member.store(deleted, DELETED)
    assert await collect(member, [deleted], [state_clock_digest(LIVE)]) == TombstonesKept([deleted])
    assert await collect(member, [deleted, deleted], [DIGEST] * 2) == TombstonesKept([])
    assert member.objects.get(deleted) is None


async def test_key_is_kept_if_removal_commit_fails() -> None:
    cluster = Cluster()
    await cluster.delete()
    member = cluster.owner
    member.engine.fail_next_commit(CommitFault.FULL)
    assert await collect(member, [cluster.key], [DIGEST]) == TombstonesKept([cluster.key])
    assert member.objects.get(cluster.key) == DELETED


async def test_concurrent_collect_requests_both_wait_for_commit() -> None:
    cluster = Cluster()
    await cluster.delete()
    member = cluster.owner
    member.engine.fail_next_commit(CommitFault.FULL)
    twice = [collect(member, [cluster.key], [DIGEST]) for _ in range(2)]
    assert await asyncio.gather(*twice) == [TombstonesKept([cluster.key])] * 2

"""One read: requests, fetched objects, the answer, and read repair."""

import asyncio

import pytest

from dynamo.core.cluster.ring import Slot
from dynamo.core.encoding.codec import clock_of, decode_siblings, encode_siblings, encode_value
from dynamo.core.ids import Actor, NodeId
from dynamo.core.quorums.quorum import ReadQuorum
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import DeadlineExceeded, PeerLost
from dynamo.node.requests.reads.quorum_read import CopyRemoved, QuorumRead
from dynamo.node.stats import Counters
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import MISSING, CopyReply, ReplicaGet, ReplicaPut
from tests.unit.node.replicas import N1, N2, N3, N4, N5, Replicas, quorum_error, route

PRIMARIES = (Slot(N1), Slot(N2), Slot(N3))

A, B = Actor(b"a" * 8), Actor(b"b" * 8)
OLD = EMPTY.write(A, b"old", {}, 0)
NEW = OLD.write(A, b"new", OLD.context(), 0)
SIBLING = OLD.write(B, b"sibling", {}, 0)
DELETED = EMPTY.write(A, encode_value(Value(body=b"", content_type="", deleted=True)), {}, 0)


def _read(
    replicas: Replicas,
    slots: tuple[Slot, ...] = PRIMARIES,
    me: NodeId = N1,
    counters: Counters | None = None,
    repair_for_s: float | None = 10.0,
    **quorum: int | bool,
) -> QuorumRead:
    needed = ReadQuorum(n=3, **{"r": 2, **quorum})  # type: ignore[arg-type]
    ctx = replicas.context(
        me,
        counters=counters or Counters(),
        read_repair=repair_for_s is not None,
        stragglers_s_max=repair_for_s or 0.0,
    )
    return replicas.read(ctx, b"key", route(slots), needed)


def _whole(state: Siblings) -> CopyReply:
    return CopyReply(encode_siblings(state))


def _version(state: Siblings) -> CopyReply:
    return CopyReply(clock_of(encode_siblings(state)))


async def test_read_requests_local_object_and_remote_versions() -> None:
    replicas = Replicas()
    _read(replicas, me=N2).start(0.0)
    assert [
        (node, request.version_only)
        for node, request, _ in replicas.asked
        if isinstance(request, ReplicaGet)
    ] == [(N1, True), (N3, True), (N2, False)]


async def test_stand_in_is_queried_for_hint_of_primary() -> None:
    replicas = Replicas()
    _read(replicas, (Slot(N1), Slot(N4, N2))).start(0.0)
    assert replicas.request_to(N4) == ReplicaGet(b"key", "n2", version_only=True)


async def test_equal_versions_need_no_fetch_or_repair() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    assert not read.done.done()
    replicas.answer(N2, _version(NEW))
    assert await read.done == NEW
    replicas.answer(N3, _version(NEW))
    assert not replicas.asked


async def test_missing_key_reads_as_empty() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    assert (await read.done).is_empty


async def test_newer_remote_version_is_fetched_before_responding() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    assert not read.done.done()
    assert replicas.asked[-1][:2] == (N2, ReplicaGet(b"key", "", version_only=False))
    replicas.answer(N2, _whole(NEW))
    assert await read.done == NEW


async def test_conflicting_values_of_replicas_are_merged() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(SIBLING))
    replicas.answer(N2, _whole(SIBLING))
    answer = await read.done
    assert sorted(value for _, value in answer.dots()) == [b"new", b"sibling"]


async def test_older_remote_version_is_not_fetched() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(OLD))
    assert await read.done == NEW
    assert replicas.names() == [N3]


async def test_superseded_values_are_dropped_without_fetching() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    both = OLD.merge(EMPTY.write(B, b"b", {}, 0))
    resolved = both.supersede({A: 1})
    replicas.answer(N1, _whole(both))
    replicas.answer(N2, _version(resolved))
    assert await read.done == resolved


async def test_stale_primaries_are_repaired_after_all_replies() -> None:
    replicas = Replicas()
    counters = Counters()
    read = _read(replicas, counters=counters)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(OLD))
    await read.done
    assert counters.read_repairs == 0
    replicas.answer(N3, CopyReply(MISSING))
    assert replicas.names() == [N2, N3]
    for node in (N2, N3):
        request = replicas.request_to(node)
        assert isinstance(request, ReplicaPut)
        assert decode_siblings(request.state) == NEW
        replicas.answer(node, Done())
    assert counters.read_repairs == 2


async def test_late_newer_reply_is_fetched_and_propagated() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(OLD))
    assert await read.done == OLD
    replicas.answer(N3, _version(NEW))
    assert replicas.names() == [N3]
    replicas.answer(N3, _whole(NEW))
    assert replicas.names() == [N1, N2]
    assert {type(request) for _, request, _ in replicas.asked} == {ReplicaPut}


async def test_read_repairs_of_missing_and_stale_copies_are_counted_separately() -> None:
    replicas, counters = Replicas(), Counters()
    read = _read(replicas, counters=counters)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(OLD))
    replicas.answer(N3, CopyReply(MISSING))
    assert await read.done == NEW
    assert (counters.read_repairs_missing, counters.read_repairs_behind) == (1, 1)


@pytest.mark.parametrize("repair_for_s", [None, -1.0])
async def test_read_repair_is_skipped_if_disabled_or_too_late(repair_for_s: float | None) -> None:
    replicas, counters = Replicas(), Counters()
    read = _read(replicas, counters=counters, repair_for_s=repair_for_s)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(OLD))
    replicas.answer(N3, CopyReply(MISSING))
    assert await read.done == NEW
    assert replicas.asked == []
    assert counters.read_repairs == 0


async def test_stand_in_is_never_repaired() -> None:
    replicas = Replicas()
    read = _read(replicas, (Slot(N1), Slot(N2), Slot(N4, N3)))
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N4, CopyReply(MISSING))
    assert await read.done == NEW
    assert not replicas.asked


async def test_replica_lost_during_fetch_is_not_counted() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N2, PeerLost("gone"))
    assert not read.done.done()
    replicas.answer(N3, _version(OLD))
    assert await read.done == OLD


async def test_read_raises_copy_removed_if_fetch_finds_nothing():
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N2, CopyReply(MISSING))
    assert isinstance(read.done.exception(), CopyRemoved)


async def test_delayed_object_is_fetched_from_another_replica() -> None:
    replicas = Replicas()
    read = _read(replicas, me=N5)
    read.start(0.0)
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(NEW))
    await asyncio.wait_for(replicas.until([N1, N2]), timeout=5)
    replicas.answer(N2, _whole(NEW))
    assert await read.done == NEW


async def test_delayed_object_does_not_block_sibling_fetch() -> None:
    replicas = Replicas()
    read = _read(replicas, me=N5)
    read.start(0.0)
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(SIBLING))
    await asyncio.wait_for(replicas.until([N1, N2, N3]), timeout=5)
    replicas.answer(N2, _whole(NEW))
    replicas.answer(N3, _whole(SIBLING))
    assert len(await read.done) == 2


async def test_stalled_fetch_is_retried_on_equivalent_replica() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(NEW))
    await asyncio.wait_for(replicas.until([N2, N3]), timeout=5)
    replicas.answer(N3, _whole(NEW))
    assert read.done.result() == NEW


async def test_read_fetches_object_elsewhere_immediately_if_replica_fails() -> None:
    replicas = Replicas()
    read = _read(replicas, me=N5)
    read.start(0.0)
    replicas.answer(N1, PeerLost("gone"))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(NEW))
    replicas.answer(N2, _whole(NEW))
    assert await read.done == NEW


async def test_undecodable_reply_counts_as_failure() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, CopyReply(b"nonsense"))
    assert not read.done.done()
    replicas.answer(N3, _version(NEW))
    assert await read.done == NEW


async def test_quorum_error_reports_needed_and_got() -> None:
    replicas = Replicas()
    read = _read(replicas, r=3)
    read.start(0.0)
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, PeerLost("gone"))
    with quorum_error("R", got=1, needed=3):
        await read.done


async def test_read_without_notfound_ok_is_empty_once_all_replicas_report_missing() -> None:
    replicas = Replicas()
    read = _read(replicas, notfound_ok=False)
    read.start(0.0)
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    assert not read.done.done(), "the third replica may have a value"
    replicas.answer(N3, CopyReply(MISSING))
    assert (await read.done).is_empty


async def test_tombstone_and_missing_replies_read_as_empty() -> None:
    replicas = Replicas()
    read = _read(replicas, notfound_ok=False)
    read.start(0.0)
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    replicas.answer(N3, _version(DELETED))
    assert not read.done.done(), "a clock does not tell a tombstone from a value"
    replicas.answer(N3, _whole(DELETED))
    assert (await read.done).is_empty


async def test_tombstone_does_not_end_read_while_replies_are_pending() -> None:
    replicas = Replicas()
    read = _read(replicas, r=3, notfound_ok=False)
    read.start(0.0)
    replicas.answer(N1, _whole(DELETED))
    replicas.answer(N2, CopyReply(MISSING))
    assert not read.done.done()
    replicas.answer(N3, _version(NEW))
    replicas.answer(N3, _whole(NEW))
    with quorum_error("R", got=2, needed=3):
        await read.done


async def test_value_on_too_few_replicas_raises_quorum_error() -> None:
    replicas = Replicas()
    read = _read(replicas, notfound_ok=False)
    read.start(0.0)
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    replicas.answer(N3, _version(NEW))
    replicas.answer(N3, _whole(NEW))
    with quorum_error("R", got=1, needed=2):
        await read.done


async def test_read_fails_before_sending_with_too_few_nodes() -> None:
    replicas = Replicas()
    with quorum_error("PR", got=1, needed=2):
        _read(replicas, (Slot(N1), Slot(N4, N2)), pr=2).start(0.0)
    assert not replicas.asked


async def test_expired_read_fails() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start(0.0)
    read.expire()
    with pytest.raises(DeadlineExceeded):
        await read.done

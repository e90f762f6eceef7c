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
from dynamo.node.requests.reads.slow_read import CopyRemoved, SlowPathRead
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
) -> SlowPathRead:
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


async def test_own_copy_is_asked_for_the_object_and_the_others_for_versions() -> None:
    replicas = Replicas()
    _read(replicas, me=N2).start()
    assert [
        (node, request.version_only)
        for node, request, _ in replicas.asked
        if isinstance(request, ReplicaGet)
    ] == [(N1, True), (N3, True), (N2, False)]


async def test_stand_in_is_asked_for_what_it_keeps_for_the_primary() -> None:
    replicas = Replicas()
    _read(replicas, (Slot(N1), Slot(N4, N2))).start()
    assert replicas.request_to(N4) == ReplicaGet(b"key", "n2", version_only=True)


async def test_equal_versions_answer_without_fetching_or_repairing() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(NEW))
    assert not read.done.done()
    replicas.answer(N2, _version(NEW))
    assert await read.done == NEW
    replicas.answer(N3, _version(NEW))
    assert not replicas.asked


async def test_key_that_nobody_holds_is_empty() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    assert (await read.done).is_empty


async def test_newer_version_elsewhere_is_fetched_before_the_answer() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    assert not read.done.done()
    assert replicas.asked[-1][:2] == (N2, ReplicaGet(b"key", "", version_only=False))
    replicas.answer(N2, _whole(NEW))
    assert await read.done == NEW


async def test_conflicting_values_of_replicas_are_merged() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(SIBLING))
    replicas.answer(N2, _whole(SIBLING))
    answer = await read.done
    assert sorted(value for _, value in answer.dots()) == [b"new", b"sibling"]


async def test_older_version_elsewhere_is_not_fetched() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(OLD))
    assert await read.done == NEW
    assert replicas.names() == [N3]


async def test_what_a_version_knows_to_be_gone_is_applied_without_fetching() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    both = OLD.merge(EMPTY.write(B, b"b", {}, 0))
    resolved = both.supersede({A: 1})
    replicas.answer(N1, _whole(both))
    replicas.answer(N2, _version(resolved))
    assert await read.done == resolved


async def test_stale_primaries_are_repaired_once_all_have_answered() -> None:
    replicas = Replicas()
    counters = Counters()
    read = _read(replicas, counters=counters)
    read.start()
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


async def test_late_answer_that_holds_more_is_fetched_and_spread() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(OLD))
    assert await read.done == OLD
    replicas.answer(N3, _version(NEW))
    assert replicas.names() == [N3]
    replicas.answer(N3, _whole(NEW))
    assert replicas.names() == [N1, N2]
    assert {type(request) for _, request, _ in replicas.asked} == {ReplicaPut}


async def test_repairs_are_counted_by_what_the_replica_lacked() -> None:
    replicas, counters = Replicas(), Counters()
    read = _read(replicas, counters=counters)
    read.start()
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(OLD))
    replicas.answer(N3, CopyReply(MISSING))
    assert await read.done == NEW
    assert (counters.read_repairs_missing, counters.read_repairs_behind) == (1, 1)


@pytest.mark.parametrize("repair_for_s", [None, -1.0])
async def test_no_repair_if_switched_off_or_too_late(
    repair_for_s: float | None,
) -> None:
    replicas, counters = Replicas(), Counters()
    read = _read(replicas, counters=counters, repair_for_s=repair_for_s)
    read.start()
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(OLD))
    replicas.answer(N3, CopyReply(MISSING))
    assert await read.done == NEW
    assert replicas.asked == []
    assert counters.read_repairs == 0


async def test_stand_in_is_never_repaired() -> None:
    replicas = Replicas()
    read = _read(replicas, (Slot(N1), Slot(N2), Slot(N4, N3)))
    read.start()
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N4, CopyReply(MISSING))
    assert await read.done == NEW
    assert not replicas.asked


async def test_replica_that_is_lost_before_it_hands_over_its_object_no_longer_counts() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N2, PeerLost("gone"))
    assert not read.done.done()
    replicas.answer(N3, _version(OLD))
    assert await read.done == OLD


async def test_a_copy_that_is_removed_before_it_is_fetched_has_the_read_made_anew():
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N2, CopyReply(MISSING))
    assert isinstance(read.done.exception(), CopyRemoved)


async def test_object_that_does_not_come_is_fetched_from_another_replica() -> None:
    replicas = Replicas()
    read = _read(replicas, me=N5)
    read.start()
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(NEW))
    await asyncio.wait_for(replicas.until([N1, N2]), timeout=5)
    replicas.answer(N2, _whole(NEW))
    assert await read.done == NEW


async def test_object_that_does_not_come_does_not_hold_up_a_conflict_either() -> None:
    replicas = Replicas()
    read = _read(replicas, me=N5)
    read.start()
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(SIBLING))
    await asyncio.wait_for(replicas.until([N1, N2, N3]), timeout=5)
    replicas.answer(N2, _whole(NEW))
    replicas.answer(N3, _whole(SIBLING))
    assert len(await read.done) == 2


async def test_a_fetch_that_stalls_is_repeated_at_a_replica_that_holds_the_same() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(OLD))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(NEW))
    await asyncio.wait_for(replicas.until([N2, N3]), timeout=5)
    replicas.answer(N3, _whole(NEW))
    assert read.done.result() == NEW


async def test_failed_object_replica_does_not_make_the_read_wait() -> None:
    replicas = Replicas()
    read = _read(replicas, me=N5)
    read.start()
    replicas.answer(N1, PeerLost("gone"))
    replicas.answer(N2, _version(NEW))
    replicas.answer(N3, _version(NEW))
    replicas.answer(N2, _whole(NEW))
    assert await read.done == NEW


async def test_answer_that_does_not_decode_counts_as_a_failure() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, CopyReply(b"nonsense"))
    assert not read.done.done()
    replicas.answer(N3, _version(NEW))
    assert await read.done == NEW


async def test_lost_read_tells_needed_and_got() -> None:
    replicas = Replicas()
    read = _read(replicas, r=3)
    read.start()
    replicas.answer(N1, _whole(NEW))
    replicas.answer(N2, PeerLost("gone"))
    with quorum_error("R", got=1, needed=3):
        await read.done


async def test_only_missing_answers_without_notfound_ok_are_an_empty_answer() -> None:
    replicas = Replicas()
    read = _read(replicas, notfound_ok=False)
    read.start()
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    assert not read.done.done(), "the third replica may have a value"
    replicas.answer(N3, CopyReply(MISSING))
    assert (await read.done).is_empty


async def test_tombstones_among_missing_answers_are_an_empty_answer_too() -> None:
    replicas = Replicas()
    read = _read(replicas, notfound_ok=False)
    read.start()
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    replicas.answer(N3, _version(DELETED))
    assert not read.done.done(), "a clock does not tell a tombstone from a value"
    replicas.answer(N3, _whole(DELETED))
    assert (await read.done).is_empty


async def test_a_tombstone_is_no_empty_answer_while_a_value_may_come() -> None:
    replicas = Replicas()
    read = _read(replicas, r=3, notfound_ok=False)
    read.start()
    replicas.answer(N1, _whole(DELETED))
    replicas.answer(N2, CopyReply(MISSING))
    assert not read.done.done()
    replicas.answer(N3, _version(NEW))
    replicas.answer(N3, _whole(NEW))
    with quorum_error("R", got=2, needed=3):
        await read.done


async def test_a_value_on_too_few_replicas_is_an_error_and_not_an_empty_answer() -> None:
    replicas = Replicas()
    read = _read(replicas, notfound_ok=False)
    read.start()
    replicas.answer(N1, CopyReply(MISSING))
    replicas.answer(N2, CopyReply(MISSING))
    replicas.answer(N3, _version(NEW))
    replicas.answer(N3, _whole(NEW))
    with quorum_error("R", got=1, needed=2):
        await read.done


async def test_a_read_that_reaches_too_few_nodes_fails_before_anything_is_sent() -> None:
    replicas = Replicas()
    with quorum_error("PR", got=1, needed=2):
        _read(replicas, (Slot(N1), Slot(N4, N2)), pr=2)
    assert not replicas.asked


async def test_expired_read_fails() -> None:
    replicas = Replicas()
    read = _read(replicas)
    read.start()
    read.expire()
    with pytest.raises(DeadlineExceeded):
        await read.done

"""One write: when its quorum is met or lost, and how failed replicas are replaced."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec.structs import replace as replace_field

from dynamo.core.cluster.ring import Route, Slot
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import (
    BadRequest,
    CommitFailed,
    DeadlineExceeded,
    DynamoError,
    HintsFull,
    Overloaded,
    PeerLost,
    PeerUnreachable,
    QuorumError,
)
from dynamo.node.requests.writes.quorum_write import QuorumWrite
from dynamo.node.requests.writes.writer import Writer
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import ReplicaPut
from tests.unit.node.replicas import (
    N1,
    N2,
    N3,
    N4,
    N5,
    FixedStragglers,
    Replicas,
    quorum_error,
    route,
)

PRIMARIES = (Slot(N1), Slot(N2), Slot(N3))
ME = NodeId("me")
"""The coordinator; in a cluster it is usually one of the others."""

OVERLOADED = Overloaded("too much to do")


def _write(
    replicas: Replicas,
    slots: tuple[Slot, ...] = PRIMARIES,
    stand_ins: tuple[NodeId, ...] = (),
    *,
    me: NodeId = ME,
    moves_to: tuple[NodeId, ...] = (),
    check_free_space=lambda target, key, state: None,
    replaces_for_s: float = 10.0,
    **quorum: int,
) -> QuorumWrite:
    needed = WriteQuorum(n=3, **{"w": 2, **quorum})  # type: ignore[arg-type]
    return replicas.write(
        me,
        b"key",
        route(slots, moves_to),
        needed,
        stand_ins=lambda key, quorum: list(stand_ins),
        check_free_space=check_free_space,
        replaces_until_s=asyncio.get_running_loop().time() + replaces_for_s,
    )


def hint_for(primary: NodeId) -> ReplicaPut:
    return ReplicaPut(b"key", b"state", primary)


async def test_write_is_sent_to_all_replicas_that_have_not_stored_it() -> None:
    replicas = Replicas()
    _write(replicas, (Slot(N1), Slot(N4, N2), Slot(N3))).send(b"state", stored_by=N1)
    assert replicas.names() == [N4, N3]
    assert replicas.request_to(N4) == ReplicaPut(b"key", b"state", "n2")
    assert replicas.request_to(N3) == ReplicaPut(b"key", b"state", "")


async def test_write_completes_after_w_acks() -> None:
    replicas = Replicas()
    write = _write(replicas)
    write.send(b"state", stored_by=N1)
    replicas.answer(N3, Done())
    assert not write.done.done()
    write.on_reply(N1, Done())
    assert write.done.done()
    await write.done
    assert write.acks == 2


async def test_acks_after_quorum_are_counted() -> None:
    replicas = Replicas()
    write = _write(replicas)
    write.send(b"state", stored_by=None)
    for node in (N1, N2, N3):
        replicas.answer(node, Done())
    assert write.acks == 3


async def test_failed_replica_is_replaced_by_next_stand_in() -> None:
    replicas = Replicas()
    write = _write(replicas, stand_ins=(N4, N5), w=3)
    write.send(b"state", stored_by=None)
    replicas.answer(N2, PeerLost("gone"))
    assert replicas.request_to(N4) == ReplicaPut(b"key", b"state", "n2")
    replicas.answer(N4, PeerLost("gone too"))
    assert replicas.request_to(N5) == ReplicaPut(b"key", b"state", "n2")
    for node in (N1, N3, N5):
        replicas.answer(node, Done())
    await write.done


async def test_replica_failing_after_quorum_is_replaced() -> None:
    replicas = Replicas()
    write = _write(replicas, stand_ins=(N4,))
    write.send(b"state", stored_by=None)
    replicas.answer(N1, Done())
    replicas.answer(N2, Done())
    await write.done
    replicas.answer(N3, PeerUnreachable("no route"))
    assert replicas.request_to(N4) == ReplicaPut(b"key", b"state", "n3")


async def test_stand_in_already_asked_is_not_asked_twice() -> None:
    replicas = Replicas()
    write = _write(replicas, (Slot(N1), Slot(N2), Slot(N4, N3)), stand_ins=(N4, N5), w=3)
    write.send(b"state", stored_by=None)
    replicas.answer(N1, PeerLost("gone"))
    assert replicas.names() == [N2, N4, N5]


async def test_write_fails_as_soon_as_quorum_is_unreachable() -> None:
    replicas = Replicas()
    write = _write(replicas, w=3)
    write.send(b"state", stored_by=None)
    replicas.answer(N1, Done())
    replicas.answer(N2, PeerLost("gone"))
    with quorum_error("W", got=1, needed=3) as caught:
        await write.done
    assert not caught.value.definite, "a replica has it"
    assert caught.value.acks == 1


async def test_stand_ins_count_as_acks_but_not_towards_pw() -> None:
    replicas = Replicas()
    write = _write(replicas, (Slot(N1), Slot(N2), Slot(N4, N3)), pw=2)
    write.send(b"state", stored_by=None)
    replicas.answer(N4, Done())
    replicas.answer(N1, Done())
    replicas.answer(N2, PeerLost("gone"))
    with quorum_error("PW", got=1, needed=2) as caught:
        await write.done
    assert caught.value.acks == 2


async def test_write_fails_before_sending_with_too_few_nodes() -> None:
    replicas = Replicas()
    with quorum_error("PW", got=1, needed=2) as caught:
        _write(replicas, (Slot(N1), Slot(N4, N2), Slot(N5, N3)), pw=2)
    assert caught.value.definite
    assert not replicas.asked


async def test_expired_write_reports_acks_and_is_indefinite() -> None:
    replicas = Replicas()
    write = _write(replicas)
    write.send(b"state", stored_by=None)
    replicas.answer(N1, Done())
    write.expire()
    with pytest.raises(DeadlineExceeded) as caught:
        await write.done
    assert (caught.value.acks, caught.value.definite) == (1, False)


# -- the coordinator's own hints -------------------------------------------------------------------


async def test_coordinator_stores_hint_for_down_primary_without_stand_in() -> None:
    replicas = Replicas()
    write = _write(replicas, (Slot(N1), Slot(N4, N2)), w=2)
    write.send(b"state", stored_by=None)
    assert replicas.names() == [N1, N4, ME]
    assert replicas.request_to(ME) == hint_for(N3)


async def test_coordinator_stores_hint_if_no_stand_in_is_left() -> None:
    replicas = Replicas()
    _write(replicas, stand_ins=(N4,)).send(b"state", stored_by=None)
    replicas.answer(N2, PeerLost("gone"))
    replicas.answer(N4, PeerLost("gone too"))
    assert replicas.names() == [N1, N3, ME]
    assert replicas.request_to(ME) == hint_for(N2)


@pytest.mark.parametrize(("stored", "stamp"), [([N1], b"stamp"), ([N1, N3], b"")])
async def test_hint_carries_the_paxos_stamp_until_the_quorum_is_met(stored, stamp) -> None:
    replicas = Replicas()
    _write(replicas).send(b"state", stored_by=None, stamp=b"stamp")
    for node in stored:
        replicas.answer(node, Done())
    replicas.answer(N2, PeerLost("gone"))
    assert replicas.request_to(ME) == ReplicaPut(b"key", b"state", N2, stamp=stamp)


async def test_coordinator_hint_does_not_count_towards_quorum() -> None:
    replicas = Replicas()
    write = _write(replicas, w=3)
    write.send(b"state", stored_by=None)
    replicas.answer(N2, PeerUnreachable("no route"))
    replicas.answer(ME, Done())
    for node in (N1, N3):
        replicas.answer(node, Done())
    with quorum_error("W", got=0, needed=3):
        await write.done
    assert write.acks == 2


async def test_coordinator_stores_no_hint_for_itself_or_after_disk_failure() -> None:
    replicas = Replicas()
    write = _write(replicas, me=N1)
    write.send(b"state", stored_by=N1)
    write.on_reply(N1, CommitFailed("no room"))
    assert replicas.names() == [N2, N3]
    stands_in = _write(replicas, (Slot(N1), Slot(N4, N2), Slot(N3)), me=N4)
    replicas.asked.clear()
    stands_in.send(b"state", stored_by=None)
    replicas.answer(N4, CommitFailed("no room"))
    assert replicas.names() == [N1, N3]


def full(target, key, state):
    """This node has no space for hints."""
    raise HintsFull("no room")


SLOTS_OF_ME = (Slot(N1), Slot(ME, N2), Slot(N4, N3))


async def test_a_full_coordinator_is_replaced_by_the_next_stand_in():
    replicas = Replicas()
    write = _write(replicas, SLOTS_OF_ME, stand_ins=(ME, N4, N5), check_free_space=full, w=3)
    write.replace_self_if_hint_full(b"state")
    write.send(b"state", stored_by=None)
    assert sorted(replicas.names()) == [N1, N4, N5]
    assert replicas.request_to(N5) == hint_for(N2)


async def test_write_fails_if_it_needs_hint_on_full_coordinator():
    replicas = Replicas()
    write = _write(replicas, SLOTS_OF_ME, check_free_space=full, w=3)
    with pytest.raises(QuorumError) as caught:
        write.replace_self_if_hint_full(b"state")
    error = caught.value
    assert (error.what, error.needed, error.got, error.definite) == ("W", 3, 2, True)
    assert error.reason
    assert not replicas.asked


async def test_full_coordinator_succeeds_if_other_nodes_meet_quorum():
    replicas = Replicas()
    write = _write(replicas, SLOTS_OF_ME, check_free_space=full, w=2)
    write.replace_self_if_hint_full(b"state")
    write.send(b"state", stored_by=None)
    assert replicas.names() == [N1, N4]
    for node in (N1, N4):
        replicas.answer(node, Done())
    await write.done


async def test_any_two_nodes_suffice_during_rebalance_if_coordinator_disk_is_full():
    replicas, slots = Replicas(), (Slot(ME, N1), Slot(N3), Slot(N4))
    write = _write(replicas, slots, moves_to=(N1, N2, N4), check_free_space=full)
    write.replace_self_if_hint_full(b"state")
    write.send(b"state", stored_by=None)
    for node in (N3, N4):
        replicas.answer(node, Done())
    await write.done


async def test_a_stand_in_without_free_space_is_replaced():
    replicas = Replicas()
    write = _write(replicas, SLOTS_OF_ME, stand_ins=(N5,))
    write.send(b"state", stored_by=None)
    replicas.answer(N4, HintsFull("no room"))
    assert replicas.request_to(N5) == hint_for(N3)


async def test_write_fails_definitely_if_all_nodes_are_full():
    replicas = Replicas()
    write = _write(replicas, (Slot(N4, N1),), check_free_space=full, w=1)
    write.send(b"state", stored_by=None)
    replicas.answer(N4, HintsFull("no room"))
    with pytest.raises(QuorumError) as caught:
        await write.done
    assert caught.value.definite
    assert not replicas.asked


@pytest.mark.parametrize("others", [BadRequest("too many"), PeerLost("gone"), Done()])
async def test_bad_request_is_not_retried_on_stand_in_and_is_definite_if_all_reject(others):
    replicas = Replicas()
    slots = (Slot(N3, N1), Slot(N4, N2))
    write = _write(replicas, slots, stand_ins=(N5,), check_free_space=full)
    write.send(b"state", stored_by=None)
    replicas.answer(N3, BadRequest("too many siblings"))
    assert replicas.names() == [N4]
    assert not write.done.done()
    is_wrong = isinstance(others, BadRequest)
    replicas.answer(N4, others)
    if isinstance(others, PeerLost):
        replicas.answer(N5, others)
    with pytest.raises(BadRequest if is_wrong else QuorumError) as caught:
        await write.done
    assert caught.value.definite == is_wrong


@pytest.mark.parametrize("reply", [OVERLOADED, Overloaded("the connection is full")])
async def test_overloaded_primary_is_replaced_only_if_needed_for_quorum(reply: DynamoError) -> None:
    replicas = Replicas()
    write = _write(replicas, stand_ins=(N4, N5), w=2)
    write.send(b"state", stored_by=None)
    replicas.answer(N2, reply)
    assert replicas.names() == [N1, N3, ME]
    assert replicas.request_to(ME) == hint_for(N2)
    replicas.answer(N3, reply)
    assert replicas.request_to(N4) == hint_for(N3)
    replicas.answer(N1, Done())
    replicas.answer(N4, Done())
    await write.done


async def test_any_two_nodes_suffice_during_rebalance_with_overloaded_primary() -> None:
    replicas = Replicas()
    write = _write(replicas, (*PRIMARIES, Slot(N4)), moves_to=(N1, N2, N4))
    write.send(b"state", stored_by=None)
    replicas.answer(N1, OVERLOADED)
    replicas.answer(N2, PeerLost("gone"))
    for node in (N3, N4):
        replicas.answer(node, Done())
    await write.done


async def test_overloaded_stand_in_is_retried() -> None:
    replicas = Replicas()
    write = _write(replicas, (Slot(N1), Slot(N4, N2)), me=N1, w=2)
    write.send(b"state", stored_by=N1)
    write.on_reply(N1, Done())
    for reply in (OVERLOADED, OVERLOADED, Done()):
        replicas.answer(N4, reply)
        await asyncio.sleep(0.1)
    await write.done


async def test_slow_local_write_is_hedged_but_still_counts_toward_quorum() -> None:
    replicas = Replicas()
    write = _write(replicas, stand_ins=(N4,), me=N1, w=2)
    write.send(b"state", stored_by=N1)
    detector = FixedStragglers(stragglers=[N1, N3], responsive=[N2, N4])
    write.services = replace_field(write.services, stragglers=detector)
    write.hedge()
    assert replicas.request_to(N4) == hint_for(N1)
    replicas.answer(N2, Done())
    write.on_reply(N1, Done())
    await write.done


@pytest.mark.parametrize(
    ("me", "storing", "is_alone"),
    [(N4, (N4, N5), True), (N4, (N4, N3), False), (N3, (N4, N5), False)],
)
async def test_write_reports_whether_only_stand_ins_stored_it(me, storing, is_alone) -> None:
    replicas = Replicas()
    write = _write(replicas, (Slot(N4, N1), Slot(N5, N2), Slot(N3)), me=me, w=2)
    write.send(b"state", stored_by=None)
    for node in storing:
        replicas.answer(node, Done())
    await write.done
    # These are the results of an earlier write of the same request.
    request = SimpleNamespace(is_at_stand_ins_only=not is_alone, primary_acks=3)
    Writer.record_acks(SimpleNamespace(_ctx=write.ctx), request, write)
    assert request.is_at_stand_ins_only == is_alone
    assert request.primary_acks == 0


async def test_no_replica_is_replaced_after_time_limit() -> None:
    replicas = Replicas()
    write = _write(replicas, stand_ins=(N4,), replaces_for_s=-1.0, w=1)
    write.send(b"state", stored_by=None)
    replicas.answer(N1, Done())
    replicas.answer(N2, PeerLost("an hour ago"))
    assert replicas.names() == [N3]


async def test_stand_ins_are_not_looked_up_if_all_primaries_succeed() -> None:
    replicas = Replicas()

    def never(*_: object) -> list[NodeId]:
        raise AssertionError("looked for stand-ins")

    write = replicas.write(
        ME,
        b"key",
        route(PRIMARIES),
        WriteQuorum(n=3, w=2),
        stand_ins=never,
        check_free_space=never,
        replaces_until_s=0.0,
    )
    write.send(b"state", stored_by=None)
    for node in (N1, N2, N3):
        replicas.answer(node, Done())
    await write.done


@pytest.mark.parametrize("node_confirms", [0, 2])
async def test_node_with_unknown_machine_is_not_used_as_stand_in(node_confirms):
    replicas, machines = Replicas(), {N1: "a", N2: "b", N3: "c", N4: "a"}
    write = replicas.write(
        ME,
        b"key",
        Route(PRIMARIES, replace(route(PRIMARIES).preference, machines=machines), 1),
        WriteQuorum(n=3, w=3, node_confirms=node_confirms),
        stand_ins=lambda key, quorum: [N5, N4],
        check_free_space=lambda target, key, state: None,
        replaces_until_s=asyncio.get_running_loop().time() + 10,
    )
    write.send(b"state", stored_by=None)
    replicas.answer(N2, PeerLost("gone"))
    for node in (N1, N3, N4):
        replicas.answer(node, Done())
    await write.done

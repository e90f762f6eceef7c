"""Reads and writes of a partition that moves from n1 n2 n3 to n1 n2 n4."""

import math

import pytest

from dynamo.core.encoding.codec import clock_of, encode_siblings
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import StaleEpoch, UnknownEpoch
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import MISSING, CopyReply, ReplicaPut
from tests.unit.node.replicas import N1, N2, N3, N4, N5, Replicas, route

MOVING = route((), new=(N1, N2, N4))
PASSED = StaleEpoch("passed")
STATE = encode_siblings(EMPTY.write(b"a" * 8, b"value", {}, 0))


def reading(*answers):
    replicas = Replicas()
    read = replicas.read(replicas.context(N1), b"key", MOVING, ReadQuorum(n=3, r=2))
    read.start(0.0)
    for answer in answers:
        replicas.answer(*answer)
    return replicas, read


def writing(*answers):
    replicas = Replicas()
    write = replicas.write(
        N1,
        b"key",
        MOVING,
        WriteQuorum(n=3, w=2),
        lambda *_: [N5],
        lambda *_: None,
        math.inf,
    )
    write.send(STATE, stored_by=None)
    for answer in answers:
        replicas.answer(*answer)
    return replicas, write


async def test_empty_incoming_replica_is_awaited_but_not_repaired():
    replicas, read = reading((N1, CopyReply(STATE)), (N3, CopyReply(clock_of(STATE))))
    assert not read.done.done()
    replicas.answer(N4, CopyReply(MISSING))
    assert encode_siblings(read.done.result()) == STATE
    replicas.answer(N2, CopyReply(clock_of(STATE)))
    assert not replicas.asked


async def test_incoming_replica_with_lost_disk_is_not_counted():
    _, read = reading(
        (N1, CopyReply(MISSING)), (N3, CopyReply(MISSING)), (N4, CopyReply(MISSING, may_lack=True))
    )
    assert not read.done.done()


@pytest.mark.parametrize(
    "before", [[], [(N2, CopyReply(clock_of(STATE)))]], ids=["asked", "fetched"]
)
async def test_stale_epoch_aborts_read_without_repair(before):
    late = [(N3, CopyReply(clock_of(STATE))), (N4, CopyReply(MISSING))]
    replicas, read = reading((N1, CopyReply(MISSING)), *before, (N2, PASSED), *late)
    assert isinstance(read.done.exception(), StaleEpoch)
    assert not replicas.asked


async def test_stale_epoch_aborts_write_without_stand_in():
    replicas, write = writing((N1, Done()), (N3, PASSED), (N2, Done()))
    assert isinstance(write.done.exception(), StaleEpoch)
    assert replicas.names() == [N4]


async def test_primary_with_unknown_epoch_gets_hint_but_no_stand_in():
    replicas, _ = writing((N1, Done()), (N2, UnknownEpoch("behind")))
    assert replicas.names() == [N3, N4, N1]
    assert replicas.request_to(N1) == ReplicaPut(b"key", STATE, N2)


async def test_late_stale_epoch_reply_causes_resend_that_is_not_counted_as_ack():
    replicas, write = writing((N1, Done()), (N2, Done()), (N4, PASSED))
    assert replicas.request_to(N4) == ReplicaPut(b"key", STATE, "")
    replicas.answer(N4, Done())
    assert (write.done.result(), write.acks) == (STATE, 2)

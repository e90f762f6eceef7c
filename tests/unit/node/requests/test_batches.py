"""Reads and writes that share a message keep their own outcomes."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from dynamo.core.encoding.codec import clock_of, encode_siblings, encode_value
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, BallotTooLow, CodecError, NotReady, PeerLost
from dynamo.node.peers.cold_reads import defer_if_space_short
from dynamo.node.peers.put_batches import ReplicaPutBatcher
from dynamo.node.replica.batches import BatchRequestHandler
from dynamo.node.stats import Counters
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import (
    KEYS_MAX,
    CopiesReply,
    HintPuts,
    PutsFailed,
    ReplicaGets,
    ReplicaPut,
    ReplicaPuts,
)
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from tests.unit.node.asking import ask
from tests.unit.node.contexts import replica_with
from tests.unit.node.replicas import N1, N2, Replicas

A, B, C = (encode_key(Key(b"default", b"b", name)) for name in (b"a", b"b", b"c"))
STATE = encode_siblings(EMPTY.write(b"a" * 8, bytes(100), {}, 0))


def answering(*, takes_writes=True):
    objects = ObjectStore(MemoryEngine(SimulatedDisk()), lambda _: 0, random.Random(1))
    replica = replica_with(objects=objects, hints=None, partitions=1)
    replica.set_accepts_writes(takes_writes)
    return BatchRequestHandler(replica, objects, Counters(), state_bytes_max=200)


async def stored(answers, request):
    reply = asyncio.get_running_loop().create_future()
    ask(answers, request, reply.set_result)
    return await reply


async def sent(*puts, timeout_s=60.0):
    replicas, replies = Replicas(), []
    batches = ReplicaPutBatcher(N1, replicas.send, state_bytes_max=300)
    for key, state, epoch in puts:
        batches.send(
            N2, ReplicaPut(key, state, "", epoch), timeout_s, lambda _, r: replies.append(r)
        )
    await asyncio.sleep(0)
    return replicas, replies


async def test_failed_write_does_not_affect_rest_of_batch():
    answers = answering()
    replicas, replies = await sent((A, STATE, 1), (B, b"bad", 1), (C, STATE, 1))
    replicas.answer(N2, await stored(answers, replicas.request_to(N2)))
    assert replies[::2] == [Done(), Done()]
    assert isinstance(replies[1], CodecError)
    held = answers.get(ReplicaGets([A, B, C], [True] * 3, 1))
    assert held == CopiesReply([clock_of(STATE), b"", clock_of(STATE)], [])


async def test_leaving_node_rejects_write_batch():
    with pytest.raises(NotReady):
        await stored(answering(takes_writes=False), ReplicaPuts([A, B], [STATE] * 2, 1))


async def test_batches_are_split_by_epoch():
    replicas, _ = await sent((A, STATE, 1), (A, STATE, 2), (B, STATE, 2), (C, STATE, 2))
    assert [request for _, request, _ in replicas.asked] == [
        ReplicaPut(A, STATE, "", 1),
        ReplicaPuts([A, B], [STATE] * 2, 2),
        ReplicaPut(C, STATE, "", 2),
    ]


async def test_expired_writes_are_not_sent():
    replicas, replies = await sent((A, STATE, 1), timeout_s=0.0)
    await asyncio.sleep(0)
    assert (replicas.asked, replies[0].definite) == ([], True)


async def test_copies_exceeding_reply_size_are_skipped():
    answers = answering()
    await stored(answers, ReplicaPuts([A, B], [STATE] * 2, 1))
    assert answers.get(ReplicaGets([A, B, C], [False] * 3, 1)) == CopiesReply(
        [STATE, b"", b""], [1]
    )


@pytest.mark.parametrize("reply", [PutsFailed([2], [0], [""], [True]), PutsFailed([0], [], [], [])])
async def test_invalid_reply_fails_all_writes(reply):
    replicas, replies = await sent((A, STATE, 1), (B, STATE, 1))
    replicas.answer(N2, reply)
    assert [*map(type, replies)] == [PeerLost] * 2


@pytest.mark.parametrize(
    "batch",
    [
        ReplicaPuts([], [], 1),
        HintPuts([A], [], N2, 1, []),
        HintPuts([A], [STATE], "", 1, []),
        ReplicaPuts([A], [], 1),
        ReplicaGets([A] * 2 * KEYS_MAX, [True] * 2 * KEYS_MAX, 1),
    ],
)
async def test_malformed_batch_is_rejected(batch):
    with pytest.raises(BadRequest):
        ask(answering(), batch)


async def test_each_batched_hint_is_checked_and_reported_to_tombstone_collection():
    def check_write(_key, stamp):
        if stamp == b"low":
            raise BallotTooLow

    engine, changed = MemoryEngine(SimulatedDisk()), set()
    objects = ObjectStore(engine, lambda _: 0, random.Random(1))
    hints = HintStore(engine, lambda _: 0, bytes_max=200, on_change=lambda key, _: changed.add(key))
    replica = replica_with(objects=objects, hints=hints, partitions=1)
    replica.conditions = SimpleNamespace(check_write=check_write)
    handler = BatchRequestHandler(replica, objects, Counters(), state_bytes_max=200)
    batch = HintPuts([A, A, B, C], [b"junk", *[STATE] * 3], N2, 1, [b"", b"low", b"high", b""])
    assert (await stored(handler, batch)).positions == [0, 1, 3]
    assert [hints.get(N2, key) for key in (A, B, C)] == [None, STATE, None]
    assert (changed, objects.get(B)) == ({B}, None)


def test_batched_hints_wait_for_disk_space():
    waits = []
    space = SimpleNamespace(would_wait=bool, call_when_free=lambda size, *_: waits.append(size))
    state = encode_siblings(EMPTY.write(b"a" * 8, encode_value(Value(body=b"v")), {}, 0))
    batch = HintPuts([A, B], [state] * 2, N2, 1, [])
    assert defer_if_space_short(space, batch, SimpleNamespace(deadline_s=1), None)
    assert waits == [2 * len(state)]

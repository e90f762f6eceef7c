"""Resending a batch for one key's chunks keeps the outcomes of its other writes."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from dynamo.errors import ChunksMissing, OutcomeUnknown, Overloaded
from dynamo.node.chunks.chunked_puts import ChunkSupplier
from dynamo.node.peers.outgoing import OutgoingCall
from dynamo.node.peers.put_batches import join_batch_replies
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.replicas import ReplicaPuts
from tests.unit.node.replicas import N1, N2, Replicas
from tests.unit.storage.samples import Opened

pytestmark = pytest.mark.core


async def test_rejected_resend_keeps_outcome_of_first_attempt():
    replicas, replies = Replicas(), asyncio.Queue()
    tasks = SimpleNamespace(spawn=lambda work, _name: asyncio.create_task(work))
    copier = SimpleNamespace(
        running_copy_age_s=lambda *_: 0, lift_rate_limit=lambda *_: None, copy_chunks_to=AsyncMock()
    )
    dispatch = SimpleNamespace(follow_ups={}, send=lambda *call, **_: replicas.send(*call))
    context = replicas.context(N1, tasks=tasks)
    ChunkSupplier(context, Opened().store, dispatch, copier)
    call = OutgoingCall(
        N2,
        ReplicaPuts([b"large", b"small"], [b"", b""], 1),
        timeout_s=60,
        on_reply=lambda _, reply: replies.put_nowait(reply),
        lane=Lane.CLIENT,
        sent_s=asyncio.get_running_loop().time(),
        follow_ups=dispatch.follow_ups,
        supplies_chunks=True,
    )
    call.receive(N2, join_batch_replies([ChunksMissing(), OutcomeUnknown("the disk failed")]))
    await replicas.until([N2])
    replicas.answer(N2, Overloaded("busy"))
    assert (await replies.get()).definite == [True, False]

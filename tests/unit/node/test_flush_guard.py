"""Replies that wait for two nodes to compare their flushes are limited in bytes."""

import asyncio
from types import SimpleNamespace

import pytest

from dynamo.errors import OutcomeUnknown
from dynamo.node.flush import guard
from dynamo.node.part import IncomingCall
from dynamo.node.tasks import Tasks
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet
from tests.unit.node.contexts import node_context
from tests.unit.node.replicas import N1, N2

pytestmark = pytest.mark.core

REPLY = CopyReply(bytes(1000))


def disagreeing_guard():
    generations = SimpleNamespace(
        known={b"bucket"},
        unsaved=(),
        record_gossip_record_on_disk=None,
        is_in_current_generation=lambda _key: False,
    )
    return guard.FlushAgreementGuard(
        node_context(tasks=Tasks(tasks_max=10)),
        SimpleNamespace(me=N1, generations=generations),
        SimpleNamespace(on_stored=[]),
        None,
        SimpleNamespace(exchange=lambda *_: asyncio.sleep(0)),
    )


async def test_delayed_replies_are_limited_in_bytes_until_they_have_been_sent(monkeypatch):
    monkeypatch.setattr(guard, "HELD_BYTES_MAX", 1500)
    flush_guard = disagreeing_guard()
    request = ReplicaGet(b"key", "", version_only=False, epoch=1)
    for _ in range(2):
        outcomes = []
        incoming = IncomingCall(N2, 10.0, outcomes.append)
        for _ in range(3):
            flush_guard.delay_reply_if_flush_missed(request, incoming).respond(REPLY)
        assert [type(outcome) for outcome in outcomes] == [OutcomeUnknown]
        for _ in range(10):  # the comparison takes a few iterations of the event loop
            await asyncio.sleep(0)
        assert outcomes[1:] == [REPLY, REPLY]

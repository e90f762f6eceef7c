"""A bucket's generation changes while a write, a reply or a sweep is under way."""

import asyncio
from unittest.mock import patch

import pytest

from dynamo.core.ids import Bucket, Key, encode_bucket, encode_key
from dynamo.core.objects.generations import Generation
from dynamo.core.quorums.quorum import Conflicts, WriteQuorum
from dynamo.core.values import Value
from dynamo.errors import OutcomeUnknown, Overloaded, PeerLost
from dynamo.node.flush import sweeper
from dynamo.node.part import IncomingCall
from dynamo.node.requests.flush_retry import retry_flushed_requests
from dynamo.node.requests.scope import RequestScope
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.storage.tables import Table
from tests.unit.http.nodes import running

pytestmark = pytest.mark.core

BUCKET = Bucket(b"default", b"b")
KEY = Key(*BUCKET, b"k")
FLUSH = Generation(encode_bucket(BUCKET), era=0, number=1)


def put(node, key=KEY):
    quorum = WriteQuorum(n=1, w=1)
    return node.coordinator.put(
        key, Value(body=b"v"), {}, quorum, Conflicts.SIBLINGS, RequestScope(5)
    )


@pytest.mark.parametrize("first", [None, OutcomeUnknown("lost"), Overloaded("busy")], ids=repr)
async def test_rejected_retry_is_definite_only_if_first_attempt_was(first):
    def refuse(again):
        again.error = Overloaded("busy")
        again.on_done(again)

    async with running() as node:
        request = put(node)
        request.start_function, request.error, request.on_done = refuse, first, lambda _: None
        node.view.generations.apply(FLUSH.to_gossip_record())
        retry_flushed_requests(node.view.generations, [request])
        request.on_done(request)
        assert request.error.definite is isinstance(first, Overloaded)


async def test_flushed_write_is_not_acknowledged_if_peer_misses_flush():
    reply = asyncio.get_running_loop().create_future()
    async with running() as node:
        node.view.generations.apply(FLUSH.to_gossip_record())
        write = ReplicaPut(encode_key(KEY), b"", "", node.ring.epoch)
        with patch.object(node.links.gossip, "exchange", side_effect=PeerLost("cut")):
            node._guard.delay_reply_if_flush_missed(
                write, IncomingCall("n2", 0.0, reply.set_result)
            ).respond(Done())
            assert isinstance(await reply, OutcomeUnknown)


async def test_sweep_stops_if_generation_resets_to_zero():
    async with running() as node:
        generations, drop_page = node.view.generations, sweeper.drop_page_of_objects

        def drop_and_join_a_share(*page):
            generations.apply(FLUSH._replace(era=1, number=0).to_gossip_record())
            return drop_page(*page)

        for number in range(8):
            await put(node, Key(*BUCKET, b"%d" % number))
        generations.record_gossip_record_on_disk(generations.apply(FLUSH.to_gossip_record()))
        sweeps = sweeper.FlushedKeySweeper(node.ctx, node.view, node.stores)
        with patch.object(sweeper, "drop_page_of_objects", drop_and_join_a_share):
            await sweeps._sweep(FLUSH.bucket, FLUSH.number)
        assert 0 < node.stores.engine.count(Table.OBJECTS) < 8

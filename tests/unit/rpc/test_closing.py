"""A draining server gives every call a definite outcome."""

import asyncio

from dynamo.errors import PeerUnreachable
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.membership import Heartbeat
from tests.unit.rpc.harness import N2, PATIENCE_S, Held, Outcomes, connect, peering, serving, until


async def test_drain_answers_active_calls_and_rejects_new_ones():
    held, outcomes = Held(), Outcomes()
    async with serving(held) as (server, wire), peering({N2: wire.address}) as peers:
        await connect(peers, N2)
        peers.send(N2, Heartbeat(), PATIENCE_S, outcomes)
        await until(lambda: held.requests)
        draining = asyncio.create_task(server.drain())
        peers.send(N2, Heartbeat(), PATIENCE_S, outcomes)  # crosses the news on the wire
        await until(lambda: outcomes)
        peers.send(N2, Heartbeat(), PATIENCE_S, outcomes)
        await until(lambda: len(outcomes) == 2)
        held.answer_all()
        await draining
        await until(lambda: not peers.connected_peers)
        assert outcomes.kinds == [PeerUnreachable, PeerUnreachable, Done]
        assert len(held.requests) == 1

"""A coordinator drops the forwarded writes that waited during a freeze, and senders repeat them."""

import asyncio
from collections import defaultdict
from unittest.mock import Mock

import pytest

from chaos.simulation.front_ends import REDIS_PORT
from dynamo.core.datatypes.operations import Delete, Update
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import NotReady
from dynamo.node.calls import call
from dynamo.node.freezes import DroppedAfterFreeze
from dynamo.node.requests.key_request import ForwardingPeer
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.put import PutSteps
from dynamo.node.updates.update import UpdateSteps
from dynamo.rpc.messages.base import ANY_EPOCH
from dynamo.rpc.messages.replicas import ForwardPut
from tests.simulation.support.ports import run_with_ports

pytestmark = [pytest.mark.simulation]

CLIENTS = 30
FROZEN_S = 0.7
"""So short that senders keep waiting. The tests lower the freeze guard's threshold accordingly."""


@pytest.fixture
def applied(monkeypatch):
    """For each coordinator, the times at which its forwarded writes were sent and applied."""
    times = defaultdict(list)

    def observe(steps_type):
        original = steps_type.make_state_function

        def make_state_function(steps, request):
            now_s = asyncio.get_running_loop().time()
            members = getattr(request, "members", ()) or [request]
            times[steps._view.me].extend(
                (member.forwarded.sent_s, now_s) for member in members if member.forwarded
            )
            return original(steps, request)

        monkeypatch.setattr(steps_type, "make_state_function", make_state_function)

    observe(PutSteps)
    observe(UpdateSteps)
    monkeypatch.setattr("dynamo.api.freezes.FREEZE_S_MIN", 0.6)
    return times


def coordinator_and_sender(world, key):
    primaries = world.node("n1").view.primaries(encode_key(key))
    return primaries[0], next(node for node in world.names if node not in primaries)


async def interrupt(world, coordinator, requests, applied):
    """Freeze the coordinator while the requests are at different steps. Returns their results."""
    tasks = []
    for request in requests:
        tasks.append(asyncio.create_task(request))
        await asyncio.sleep(0.0003)
    world.pause(coordinator)
    await asyncio.sleep(FROZEN_S)
    world.resume(coordinator)
    results = await asyncio.gather(*tasks)
    # Another node that has taken over a write may have waited for the frozen one.
    assert all(0 <= at_s - sent_s < FROZEN_S / 2 for sent_s, at_s in applied[coordinator])
    return results


@pytest.mark.parametrize("headers", [{}, {"If-Match": "*"}], ids=["plain", "conditional"])
def test_dropped_put_succeeds_if_its_sender_still_waits(applied, headers):
    path = "/buckets/b/keys/k"

    async def story(world, connect):
        coordinator, sender = coordinator_and_sender(world, Key(b"default", b"b", b"k"))
        clients = [await connect(sender) for _ in range(CLIENTS)]
        await clients[0].put(path)
        sent = headers | {"Content-Type": "text/plain"}
        requests = [client.ask("PUT", path, sent, b"v") for client in clients]
        responses = await interrupt(world, coordinator, requests, applied)
        assert {response.status for response in responses} == {204}

    run_with_ports(story)


@pytest.mark.core
def test_write_that_waited_in_a_socket_is_rejected(applied):
    key = encode_key(Key(b"default", b"b", b"k"))
    message = ForwardPut(
        key, b"", b"", [3, 2, 0, 2, 0, 1], 0, return_state=False, trace=False, epoch=ANY_EPOCH
    )

    async def story(world, _connect):
        world.pause("n1")
        world.loop.call_later(FROZEN_S, world.resume, "n1")
        with pytest.raises(NotReady, match="frozen"):
            await world.call("n2", lambda node: call(node.links.peers.send, "n1", message, 5))

    run_with_ports(story)


@pytest.mark.core
def test_stale_update_is_neither_grouped_with_a_fresh_one_nor_forwarded_further():
    key = Key(b"redis", b"0", b"k")
    quorums = ReadQuorum(n=3, r=2, sloppy=False), WriteQuorum(n=3, w=2, sloppy=False)

    async def delete(node, sent_s):
        request = node.coordinator.update(key, Update((Delete(),)), *quorums, RequestScope(4))
        message = Mock(epoch=node.view.ring.epoch, waited_ms=0)
        request.forwarded = ForwardingPeer("n9", message, sent_s)
        await request

    async def run_both(node):
        node.ctx.freezes.record_freeze()
        await asyncio.sleep(0.1)
        deletes = delete(node, node.ctx.clock_s()), delete(node, 0.0)
        return await asyncio.gather(*deletes, return_exceptions=True)

    async def story(world, _connect):
        for name in world.node("n1").view.primaries(encode_key(key))[:2]:
            fresh, stale = await world.call(name, run_both)
            assert fresh is None
            assert isinstance(stale, DroppedAfterFreeze)

    run_with_ports(story)


@pytest.mark.core
def test_dropped_increment_counts_once_if_its_sender_still_waits(applied):
    async def increment(client):
        client.writer.write(b"INCR k\r\n")
        return (await client.reader.readline()).decode().strip()

    async def story(world, connect):
        coordinator, sender = coordinator_and_sender(world, Key(b"redis", b"0", b"k"))
        clients = [await connect(sender, REDIS_PORT) for _ in range(CLIENTS)]
        await increment(clients[0])
        replies = await interrupt(world, coordinator, map(increment, clients), applied)
        assert set(replies) == {f":{count + 2}" for count in range(CLIENTS)}

    run_with_ports(story)

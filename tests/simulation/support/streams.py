"""Fills a cluster and observes the requests that stream its partitions."""

import asyncio
from collections import Counter

from dynamo.core.ids import encode_key
from dynamo.node.calls import await_commit
from dynamo.node.peers.inbound import InboundRequestGate
from dynamo.storage.tables import Table
from tests.simulation.support.asking import key_of
from tests.unit.storage.samples import A, state

KEYS = [key_of(f"k{number}") for number in range(700)]
V = state(A, b"v")


class IncomingCall(Counter):
    """Counts the requests between nodes by type. `change` may replace each one, or raise."""

    def change(self, request):
        return request


def count_requests(monkeypatch):
    counted = IncomingCall()
    handle = InboundRequestGate.handle

    def count(inbound, request, incoming, **waits):
        if not waits:
            counted[type(request)] += 1
            request = counted.change(request)
        handle(inbound, request, incoming, **waits)

    monkeypatch.setattr(InboundRequestGate, "handle", count)
    return counted


async def hold(world, names, keys, encoded=V):
    async def store(node):
        rows = [(encode_key(key), encoded) for key in keys]
        await await_commit(lambda on_commit: node.stores.objects.merge_batch(rows, on_commit))

    await asyncio.gather(*(world.call(name, store) for name in names))


async def filled(world, keys=KEYS):
    await world.start_all()
    await hold(world, world.names, keys)


async def grown(world):
    await world.start(world.add_machine())
    await world.wait_until_healthy()
    assert "n4" in world.node("n1").ring.nodes


def held_by(world, name):
    return world.machines[name].disk.scan(Table.OBJECTS, b"", None, len(KEYS))

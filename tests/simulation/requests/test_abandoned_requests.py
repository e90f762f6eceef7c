"""A request that is cancelled or has a faulty callback does not affect the others."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import key_of, put, seen_in
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")


def read(node):
    return node.coordinator.get(KEY, ReadQuorum(n=3, r=2), RequestScope(1.0))


def run_on_a_node(check):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "v", WriteQuorum(n=3, w=3))
        await world.call("n1", check)

    in_world(1, WorldOptions(nodes=3, partitions=8), scenario)


def test_cancelled_read_does_not_affect_the_rest_of_its_batch():
    async def check(node):
        cancelled, other = asyncio.ensure_future(read(node)), asyncio.ensure_future(read(node))
        await asyncio.sleep(0)
        cancelled.cancel()
        assert seen_in(await other).values == {"v"}
        assert cancelled.cancelled()

    run_on_a_node(check)


def test_failing_callback_does_not_affect_the_rest_of_its_batch(monkeypatch):
    logged = []
    monkeypatch.setattr("dynamo.node.requests.batcher.log.exception", logged.append)

    def fail(request):
        raise RuntimeError("a bug in the caller")

    async def check(node):
        read(node).begin(fail)
        assert seen_in(await read(node)).values == {"v"}

    run_on_a_node(check)
    assert len(logged) == 1

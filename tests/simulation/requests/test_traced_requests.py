"""A trace observes a request, and does not change how it is served."""

import asyncio
from random import Random

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace
from tests.simulation.support.asking import key_of
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation]

STILL = LatencyProfile(base_s=(0.0004, 0.0004), jitter_s=0, spike_share=0, split_share=0)
OPTIONS = WorldOptions(nodes=5, weather=STILL, commit_s=(0.002, 0.002))


@pytest.mark.parametrize("seed", range(3))
def test_traced_request_asks_its_quorum_first_and_needs_no_task(seed):
    rng = Random(seed)

    async def request(node):
        trace = Trace(node.ctx.stopwatch_s, node.stragglers)
        scope = RequestScope(5, trace)
        key = key_of(f"k{rng.randrange(4)}")
        count = rng.randint(1, 3)
        if rng.random() < 0.5:
            await node.coordinator.get(key, ReadQuorum(n=3, r=count), scope)
        else:
            quorum = WriteQuorum(n=3, w=count)
            await node.coordinator.put(key, Value(body=b"v"), {}, quorum, Conflicts.LATEST, scope)
        await trace.wait_for_all_answers(node.ctx.loop.time() + 1)
        receipt = trace.receipt()
        replicas = (receipt.read or receipt.write).replicas
        assert [answer.took_ms is not None for answer in replicas] == [True] * 3
        first = [answer for answer in replicas if answer.asked_ms == 0]
        is_answered_locally = receipt.read and receipt.read.met_ms == 0
        assert len(first) == (3 if receipt.write or is_answered_locally else count)

    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(1)
        batchers = [node.coordinator.batcher for node in world.running_nodes()]
        before = sum(batcher.tasks_started for batcher in batchers)
        for _ in range(40):
            await world.call(rng.choice(world.names), request)
            await asyncio.sleep(0.05)
        assert sum(batcher.tasks_started for batcher in batchers) == before

    in_world(seed, OPTIONS, scenario)

"""A node's event loop lag reaches the health status of its peers."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.api.api import Api
from dynamo.api.saturation import WINDOW_S
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("requests", [1, 0], ids=["with clients", "without clients"])
def test_saturated_node_is_reported_and_stays_ready(requests):
    async def start_api(node):
        api = Api(node, cpu_s=node.stopwatch_s)
        api.admission.count_started(requests)
        api.start()
        return api

    async def scenario(world):
        await world.start_all()
        api = await world.call("n2", start_api)
        for _ in range(10 * WINDOW_S):
            world.pause("n2")
            await asyncio.sleep(0.07)
            world.resume("n2")
            await asyncio.sleep(0.001)
        verdict = (await world.call("n1", lambda node: node.reports.health())).verdict
        (warning,) = verdict.also
        assert warning.sentence.startswith("node-saturated")
        assert "n2" in warning.sentence
        assert (verdict.tone, verdict.presses, verdict.troubles) == ("ok", False, {})
        assert not api.admin.why_not_ready()
        await asyncio.sleep(WINDOW_S)
        assert not (await world.call("n1", lambda node: node.reports.health())).verdict.also

    in_world(1, WorldOptions(nodes=3), scenario)

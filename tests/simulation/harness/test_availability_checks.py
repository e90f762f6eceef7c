"""When the checker requires requests to succeed, and how many failures it tolerates."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, with_slow_heartbeats
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import ANY, DEGRADED, HEALTHY, SETTLED_S

pytestmark = pytest.mark.simulation

OPTIONS = with_slow_heartbeats(WorldOptions(partitions=8))


def test_availability_is_required_in_steady_state_with_quorum():
    async def scenario(world):
        async def states():
            assert world.service.state("n1", world.loop.time(), ANY) is None
            await asyncio.sleep(SETTLED_S + 0.1)
            return [world.service.state("n1", world.loop.time(), spare) for spare in (0, 1, ANY)]

        await world.start_all()
        assert await states() == [HEALTHY] * 3
        world.network.cut("n2", "n3", Cut.DROP)
        assert await states() == [None, DEGRADED, DEGRADED]
        world.network.cut("n1", "n3", Cut.DROP)
        assert await states() == [None, None, DEGRADED]
        world.crash("n3")
        assert await states() == [None, DEGRADED, DEGRADED]
        world.pause("n2")
        assert await states() == [None, None, DEGRADED]

    in_world(0, OPTIONS, scenario)


def test_failure_rate_is_checked_per_request_kind():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(SETTLED_S + 0.1)
        for kind, asked, failed in ("get", 1000, 20), ("script", 10, 3):
            for number in range(asked):
                world.service.note(kind, "n1", world.loop.time(), number < failed)
        assert [one.key for one in world.service.broken_rules()] == ["script"]
        assert len(world.service.broken_rules(has_spikes=False)) == 2

    in_world(0, OPTIONS, scenario)

"""Scraping every node polls the cluster only once."""

import asyncio
from unittest.mock import Mock

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.node.reports import shared_health
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize(("is_reporter_old", "polls"), [(False, 1), (True, 4)])
def test_nodes_share_a_verdict_and_survive_the_reporter(monkeypatch, is_reporter_old, polls):
    monkeypatch.setattr(shared_health, "SHARING_NODES_MIN", 2)

    async def scenario(world):
        async def scrape(names, away):
            for name in names:
                health = await world.ask(name, lambda api: api.admin.health_if_known())
                assert list(health.verdict.away) == away
                assert [one.node for one in health.nodes] == world.names
                assert all(one.version for one in health.nodes if one.node not in away)

        await world.start_all()
        await asyncio.sleep(3)
        if is_reporter_old:
            world.node("n1").reports.report_requests.deferred_offers.clear()
        offers = world.node("n4").reports.report_requests.offers
        offers["vitals"] = Mock(wraps=offers["vitals"])
        await scrape(world.names, away=[])
        assert offers["vitals"].call_count == polls
        world.crash("n1")
        await asyncio.sleep(8)
        await scrape(world.names[1:], away=["n1"])

    in_world(1, WorldOptions(nodes=4, partitions=8), scenario)

"""A node that loses its disk while `anti_entropy` is disabled."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.node.membership import rebuild
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation


def test_only_a_wiped_node_warns_that_it_is_not_rebuilt(monkeypatch):
    monkeypatch.setattr(rebuild, "log", log := Mock())

    async def scenario(world):
        await world.start_all()
        world.crash("n2")
        await world.start_all()
        await asyncio.sleep(2)
        log.warning.assert_not_called()
        world.crash("n2")
        world.wipe("n2")
        await world.start_all()
        await asyncio.sleep(2)
        log.warning.assert_called_once()
        assert "anti_entropy" in log.warning.call_args.args[0]

    settings = replace(WorldOptions().settings, anti_entropy=False)
    in_world(1, WorldOptions(nodes=3, settings=settings), scenario)

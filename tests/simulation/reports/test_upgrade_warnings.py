"""Before an upgrade, the operator learns what the new feature level changes."""

import pytest

from chaos.simulation.world import WorldOptions
from tests.simulation.support.scenario import in_world
from tests.simulation.support.upgrades import at_previous_level

pytestmark = pytest.mark.simulation


def test_upgrade_check_warns_about_default_buckets_until_level_is_raised():
    async def scenario(world):
        await at_previous_level(world)
        before = " ".join((await world.ask("n1", lambda api: api.cluster.check_upgrade())).warnings)
        assert "300" in before
        assert "last_write_wins" in before
        assert (await world.ask("n1", lambda api: api.cluster.upgrade())).warnings == []

    in_world(1, WorldOptions(nodes=3), scenario)

"""How running nodes handle settings that cannot work as given."""

from pathlib import Path

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.errors import StartupError
from dynamo.serve import log_why_not_joined
from dynamo.settings.schema import ClusterConfig, NodeConfig
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]


def test_replica_timeout_is_capped_at_stragglers_s_max():
    async def scenario(world):
        await world.start_all()
        assert {node.config.replica_timeout_s for node in world.running_nodes()} == {1.0}

    settings = NodeConfig(node_id="any", data_dir=Path("any"), replica_timeout_s=20.0)
    in_world(
        1, WorldOptions(cluster=ClusterConfig(stragglers_s_max=1.0), settings=settings), scenario
    )


def test_waiting_node_logs_founder_and_seed_status(caplog):
    async def scenario(world):
        await world.start("n2")
        await world.start("n3")
        await until(lambda: world.node("n3").links.peers.connected_peers, within_s=10)
        await world.call("n3", log_why_not_joined)

    in_world(1, WorldOptions(), scenario)
    (warning,) = (record for record in caplog.records if hasattr(record, "seeds"))
    assert "requires n1" in warning.message
    first, second = warning.seeds.split("; ")
    assert "n1 at n1:" in first
    assert second == "n2 is reachable"


def test_reusing_removed_node_id_fails_at_startup():
    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        await world.call("n1", lambda node: node.removal.remove("n3", even_if_up=True))
        world.wipe("n3")
        await world.start("n3")
        with pytest.raises(StartupError, match="node_id"):
            await world.call("n3", lambda node: node.wait_until_removed())

    in_world(1, WorldOptions(nodes=4), scenario)

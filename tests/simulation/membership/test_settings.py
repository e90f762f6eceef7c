"""What whole nodes do with settings that cannot work as they are."""

from pathlib import Path

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.errors import StartupError
from dynamo.serve import log_why_not_joined
from dynamo.settings.schema import ClusterConfig, NodeConfig
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation


def test_a_node_gives_no_message_more_time_than_tombstone_collection_allows():
    async def scenario(world):
        await world.start_all()
        assert {node.config.replica_timeout_s for node in world.running_nodes()} == {1.0}

    settings = NodeConfig(node_id="any", data_dir=Path("any"), replica_timeout_s=20.0)
    in_world(
        1, WorldOptions(cluster=ClusterConfig(stragglers_s_max=1.0), settings=settings), scenario
    )


def test_a_node_that_waits_for_the_founder_names_it_and_what_each_seed_does(caplog):
    async def scenario(world):
        await world.start("n2")
        await world.start("n3")
        await until(lambda: world.node("n3").links.peers.connected_peers, within_s=10)
        await world.call("n3", log_why_not_joined)

    in_world(1, WorldOptions(), scenario)
    (warning,) = (record for record in caplog.records if hasattr(record, "seeds"))
    assert "needs n1" in warning.message
    first, second = warning.seeds.split("; ")
    assert "n1 at n1:" in first
    assert second == "n2 answers"


def test_a_node_under_a_removed_name_is_told_to_take_another():
    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        await world.call("n1", lambda node: node.removal.remove("n3", even_if_up=True))
        world.wipe("n3")
        await world.start("n3")
        with pytest.raises(StartupError, match="node_id"):
            await world.call("n3", lambda node: node.wait_until_removed())

    in_world(1, WorldOptions(nodes=4), scenario)

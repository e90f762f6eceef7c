"""All nodes are restarted one after the other, and clients do not notice."""

import pytest

from tests.cluster.witnesses import Witnesses
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port

pytestmark = pytest.mark.cluster


async def test_no_request_fails_during_a_rolling_restart(tmp_path):
    """Four nodes, so that writes of the clients that ask in turn are also forwarded."""
    direct, in_turn = Witnesses("direct", keys=200), Witnesses("in-turn", keys=200)
    async with ForkedCluster(tmp_path, nodes=4, base_port=free_base_port(4)) as cluster:
        for clients in (direct, in_turn):
            await clients.write_all(cluster.urls)
        async with direct.asking(cluster.urls), in_turn.asking(cluster.urls, direct=False):
            for node in cluster.nodes.values():
                await node.stop()
                assert node.exit_status == 0
                await node.restart()
                await cluster.wait_until_connected()
                await in_turn.go_on(50)
        for clients in (direct, in_turn):
            await clients.read_all(cluster.urls)
            assert clients.failures == []
            assert clients.wrong == []

"""All nodes are restarted one after the other, and clients do not notice."""

import asyncio

import pytest

from dynamo.client.client import Client
from dynamo.core.encoding.codec import decode_context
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


async def write_through_every_node(cluster):
    """Update one key through each node, and return the actors in its clock."""
    for url in cluster.urls:
        async with Client([url], direct=False) as client:
            await client.bucket("probe").put("k", b"value", w="all")
    return await read_actors(cluster, "probe", ["k"])


async def read_actors(cluster, bucket, keys):
    async with Client(cluster.urls) as client:
        results = await asyncio.gather(*(client.bucket(bucket).get(key, r="all") for key in keys))
    return {actor for found in results for actor in decode_context(found.context.token)}


@pytest.mark.thorough
async def test_ten_rolling_restarts_under_load_add_no_clock_entry(tmp_path):
    clients = Witnesses("load", keys=20, pause_s=0.05)
    async with ForkedCluster(tmp_path, nodes=3, base_port=free_base_port(3)) as cluster:
        actors = await write_through_every_node(cluster)
        assert len(actors) == 3
        await clients.write_all(cluster.urls)
        async with clients.asking(cluster.urls, direct=False):
            for node in [*cluster.nodes.values()] * 10:
                await node.restart()
                await cluster.wait_until_connected()
                await clients.go_on(20)
        assert await write_through_every_node(cluster) == actors
        assert await read_actors(cluster, "load", map(str, range(20))) == actors
        await clients.read_all(cluster.urls)
        assert clients.wrong == []

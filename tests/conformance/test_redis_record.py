"""Three real nodes answer as Redis does, and HTTP shows their keys."""

import asyncio
from dataclasses import replace

import pytest

from chaos.clusters.local.ports import free_ports
from dynamo.client.client import Client
from tests.conformance.redis.replay import CLIENTS, differences
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port
from tests.support.redis_client import connected

pytestmark = pytest.mark.cluster


async def test_cluster_matches_recorded_replies_and_survives_node_kill(tmp_path):
    ports = dict(zip(("n1", "n2", "n3"), free_ports(3), strict=True))
    async with ForkedCluster(
        tmp_path,
        nodes=3,
        base_port=free_base_port(3),
        adjust=lambda config: replace(config, redis_port=ports[config.node_id]),
    ) as cluster:
        assert await asyncio.to_thread(list, differences(("127.0.0.1", ports["n2"]), CLIENTS)) == []

        async with connected(ports["n1"]) as redis:
            assert await redis.ask("SET", "session", "ann", "EX", 600) == "OK"
        await cluster.nodes["n1"].kill()
        async with connected(ports["n3"]) as redis, Client(cluster.urls[1:]) as client:
            assert await redis.ask("GET", "session") == b"ann"
            found = await client.bucket("0", bucket_type="redis").get("session")
            assert [value.body for value in found.values] == [b"ann"]

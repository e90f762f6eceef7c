"""`dynamo up` opens the Redis ports that are free."""

import signal
import socket

import pytest

from dynamo.local.cluster import REDIS_PORT_OFFSET
from tests.support.processes import dynamo, free_base_port, is_port_free
from tests.support.redis_client import connected

pytestmark = pytest.mark.cluster


async def test_node_starts_without_redis_if_port_is_in_use(tmp_path):
    bases = (free_base_port(2) for _ in range(10))
    base = next(
        one for one in bases if all(is_port_free(one + REDIS_PORT_OFFSET + i) for i in (0, 1))
    )
    taken, free = base + REDIS_PORT_OFFSET, base + REDIS_PORT_OFFSET + 1
    with socket.create_server(("127.0.0.1", taken)):
        async with dynamo("up", "--nodes", 2, "--base-port", base, "--data-dir", tmp_path) as up:
            await up.says(f"redis-cli -p {free} ")
            await up.says(f"Redis is disabled on n1: port {taken} ")
            async with connected(free) as client:
                assert await client.pipeline(("SET", "k", 1, "NX"), ("INCR", "k")) == ["OK", 2]
            assert "redis_port" not in (tmp_path / "n1" / "node.toml").read_text()
            assert await up.ends(signal.SIGTERM) == 0

"""A node with more clients than its open-file limit allows."""

import asyncio
import signal
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.errors import DynamoError
from tests.support.processes import dynamo, eventually, free_base_port

pytestmark = pytest.mark.cluster


async def test_client_connections_leave_file_descriptors_for_peers(tmp_path: Path) -> None:
    port, other_port = free_base_port(1), free_base_port(1)
    for name, http_port in (("n1", port), ("n2", other_port)):
        (tmp_path / f"{name}.toml").write_text(
            f'[node]\nnode_id = "{name}"\ndata_dir = "{name}"\nhttp_port = {http_port}\n'
            f'rpc_port = {http_port + 1000}\nseeds = ["n1@127.0.0.1:{port + 1000}"]\n'
        )
    few_files = ("sh", "-c", 'ulimit -n 200; exec "$@"', "sh")
    async with (
        dynamo("serve", "--config", tmp_path / "n1.toml", through=few_files) as node,
        Client([f"http://127.0.0.1:{port}"]) as client,
    ):
        await node.says("serves HTTP")
        await client.ping()
        idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(400)]
        async with dynamo("serve", "--config", tmp_path / "n2.toml") as peer:
            await peer.says("serves HTTP")
            await eventually(lambda: stores(client), within_s=10, what="they reach each other")
        for _, writer in idle:
            writer.close()
        assert await node.ends(signal.SIGTERM) == 0
        assert " files=200 " in await node.errors()


async def stores(client: Client) -> bool:
    try:
        await client.bucket("b").put("k", b"v", content_type="text/plain", w=2)
    except DynamoError:
        return False
    return True

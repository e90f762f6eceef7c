"""The recipe in docs/operate/members.md that recovers writes from a partition's stopped side."""

import asyncio
import runpy
import time
from pathlib import Path

import pytest

from dynamo import Client
from dynamo.local.cluster import LocalCluster
from tests.support.processes import free_base_port

RECIPE = Path(__file__).parents[2] / "docs/recipes/copy_bucket.py"

pytestmark = pytest.mark.cluster


async def test_copy_bucket_recipe_copies_only_keys_written_after_given_time(tmp_path):
    ports = free_base_port(1), free_base_port(1)
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    async with (
        LocalCluster(tmp_path / "stopped", nodes=1, base_port=ports[0]),
        LocalCluster(tmp_path / "live", nodes=1, base_port=ports[1]),
        Client(urls[:1]) as stopped,
        Client(urls[1:]) as live,
    ):
        await stopped.bucket("carts").put("before", b"milk")
        await asyncio.sleep(1.1)
        split_s = time.time()
        await stopped.bucket("carts").put("during", b"tea")
        await asyncio.to_thread(runpy.run_path(str(RECIPE))["copy_bucket"], *urls, "carts", split_s)
        assert [key async for key in live.bucket("carts").list_keys()] == ["during"]
        assert (await live.bucket("carts").get("during")).value.body == b"tea"

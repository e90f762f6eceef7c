"""Takes pictures of every view, wide and narrow, light and dark, to be looked at after a change.

    python -m tests.console.pictures DIRECTORY [--minutes 4]

Five real nodes get traffic, and n2 is killed. Thirty nodes are canned answers. The picture in the
manual is `5-down-overview-1440-light.png`.
"""

import argparse
import asyncio
import itertools
import json
import random
import tempfile
from contextlib import suppress
from pathlib import Path

from dynamo.client.client import Client
from dynamo.errors import DynamoError
from dynamo.local.cluster import LocalCluster
from tests.console.browser import Tab, chromium
from tests.console.canned import thirty_nodes
from tests.support.processes import free_base_port

VIEWS = {
    "overview": "overview",
    "ring": "ring/shop/carts/alice",
    "buckets": "keys",
    "key": "keys/shop/carts/alice",
    "traffic": "traffic",
}


async def take(tab, directory, scene, views=tuple(VIEWS)):
    for view in views:
        await tab.open(VIEWS[view])
        for width, scheme in itertools.product((1440, 390), ("light", "dark")):
            await tab.page.emulate_media(color_scheme=scheme)
            await tab.page.set_viewport_size({"width": width, "height": 600})
            path = directory / f"{scene}-{view}-{width}-{scheme}.png"
            await tab.page.screenshot(path=path, full_page=True)


async def traffic(client):
    bucket, rng = client.bucket("sessions"), random.Random(1)
    while True:
        key = f"user-{int(rng.paretovariate(0.3)) % 1500}"
        with suppress(DynamoError):
            if rng.random() < 0.02:
                await bucket.delete(key)
            await (bucket.put(key, rng.randbytes(500)) if rng.random() < 0.3 else bucket.get(key))
        await asyncio.sleep(0.02)


async def main(directory, data, half_s):
    async with (
        LocalCluster(data, nodes=5, base_port=free_base_port(5)) as cluster,
        Client([cluster.urls[0], *cluster.urls[2:]]) as client,
        chromium() as browser,
    ):
        await client.create_bucket_type("shop", {"allow_mult": True})
        await client.activate_bucket_type("shop")
        for cart in (["milk", "tea"], ["milk", "bread"]):
            carts = client.bucket("carts", bucket_type="shop")
            await carts.put("alice", json.dumps(cart).encode(), content_type="application/json")
        busy = asyncio.create_task(traffic(client))
        tab = Tab(await browser.new_page(), cluster.urls[0])
        await asyncio.sleep(half_s)
        await take(tab, directory, "5-well")
        await cluster.nodes["n2"].kill()
        await asyncio.sleep(half_s)
        await take(tab, directory, "5-down")
        for scene, per_machine in (("30", 1), ("30-on-5-machines", 6)):
            tab = Tab(await browser.new_page(), cluster.urls[0])
            await thirty_nodes(tab, per_machine=per_machine)
            await take(tab, directory, scene, ["overview", "ring"])
        busy.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--minutes", type=float, default=4)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(asked.directory, Path(temporary) / "data", 30 * asked.minutes))

"""The example shop under uvicorn, with 20 concurrent shoppers and five real nodes that fail."""

import asyncio
import os
import random
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import pytest

from chaos.testing.breakable import BreakableCluster
from tests.applications.running import ROOT
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.thorough, pytest.mark.exclusive, pytest.mark.timeout(900)]

PRODUCTS = ["bread", "jam", "milk", "rice", "tea"]


class Shopper:
    """A browser that never retries, and records everything that the shop has acknowledged."""

    def __init__(self, name, http):
        self.name = name
        self.http = http
        self.random = random.Random(name)
        self.requests = 0
        self.errors = []
        self.added = {}
        self.orders = {}

    async def send(self, method, url, body=None):
        self.requests += 1
        async with self.http.request(method, url, json=body) as response:
            if response.ok:
                return await response.json(content_type=None)
            self.errors.append(f"{method} {url}: {response.status} {await response.text()}")
            return None

    async def add_item(self, shop):
        self.added |= await self.send("POST", f"{shop}/cart/{self.random.choice(PRODUCTS)}") or {}

    async def shop_until(self, closing, shop):
        while not closing.is_set():
            visit = f"{self.name}-{self.requests}"
            await self.send("POST", f"{shop}/users/{visit}")
            await self.send("POST", f"{shop}/logout")
            await self.send("POST", f"{shop}/login/{self.name}")
            for _ in range(2):
                await self.add_item(shop)
                await asyncio.sleep(self.random.uniform(0, 2))
            card = self.random.choice(["visa", "visa", "visa", "declined"])
            self.orders[visit] = await self.send("PUT", f"{shop}/orders/{visit}", {"card": card})
            await self.send("GET", f"{shop}/orders")

    async def list_orders(self, shop):
        page = await self.send("GET", f"{shop}/orders")
        orders = page["orders"]
        while page["continuation"]:
            page = await self.send("GET", f"{shop}/orders?continuation={page['continuation']}")
            orders += page["orders"]
        return {order["id"]: order for order in orders}

    async def read_stock(self, shop):
        return {product: await self.send("GET", f"{shop}/stock/{product}") for product in PRODUCTS}


@asynccontextmanager
async def serve_shop(cluster, nodes):
    port = free_base_port(1)
    server = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "uvicorn", "storefront.main:app", f"--port={port}"),
        *("--no-access-log", "--timeout-keep-alive=900"),
        cwd=ROOT / "docs/examples/fastapi_shop",
        env={**os.environ, "DYNAMO_NODES": ",".join(map(cluster.url, nodes))},
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        await asyncio.wait_for(server.stderr.readuntil(b"Uvicorn running"), 120)
        yield f"http://127.0.0.1:{port}"
    finally:
        if server.returncode is None:
            server.kill()
        sys.stderr.write((await server.communicate())[1].decode())


@pytest.fixture
async def cluster(tmp_path):
    async with BreakableCluster(5, data_dir=tmp_path / "cluster") as cluster:
        yield cluster


@pytest.fixture
async def shop(cluster):
    async with serve_shop(cluster, cluster.nodes) as url:
        yield url


@pytest.fixture
async def shoppers(shop):
    async with AsyncExitStack() as stack:
        shoppers = []
        for number in range(20):
            http = aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True))
            shopper = Shopper(f"shopper{number}", await stack.enter_async_context(http))
            await shopper.send("POST", f"{shop}/users/{shopper.name}")
            await shopper.send("POST", f"{shop}/login/{shopper.name}")
            shoppers.append(shopper)
        yield shoppers


def assert_no_errors(shoppers):
    errors = [error for shopper in shoppers for error in shopper.errors]
    requests = sum(shopper.requests for shopper in shoppers)
    sys.stdout.write(f"{requests} requests, {len(errors)} errors\n")
    assert not errors, "\n".join(errors)


async def test_ten_kills_and_five_freezes_cause_no_error_or_stock_loss(cluster, shop, shoppers):
    expected_stock = await shoppers[0].read_stock(shop)
    closing = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for shopper in shoppers:
            tasks.create_task(shopper.shop_until(closing, shop))
        for fault, duration_s in [(cluster.kill, 1), (cluster.pause, 10), (cluster.kill, 1)]:
            for node in cluster.nodes:
                await asyncio.sleep(1)
                async with fault(node):
                    await asyncio.sleep(duration_s)  # a freeze outlasts the client's timeout
        closing.set()
    await cluster.recover()

    assert_no_errors(shoppers)
    for shopper in shoppers:
        assert await shopper.list_orders(shop) == shopper.orders
        paid = [order for order in shopper.orders.values() if order["status"] == "paid"]
        assert paid
        bought = [item for order in paid for item in order["items"].items()]
        cart = await shopper.send("GET", f"{shop}/cart")
        assert sorted([*bought, *cart.items()]) == sorted(shopper.added.items())
        for _, product in bought:
            expected_stock[product]["available"] -= 1
    assert await shoppers[0].read_stock(shop) == expected_stock


async def test_carts_stay_writable_and_lose_no_item_in_a_partition(cluster, shop, shoppers):
    async with (
        serve_shop(cluster, ["n1", "n2"]) as minority,
        serve_shop(cluster, ["n3", "n4", "n5"]) as majority,
        asyncio.TaskGroup() as tasks,
    ):
        healed = asyncio.Event()

        async def fill_cart(shopper):
            for server in (minority, majority, shop):
                await shopper.add_item(server)

        async def keep_filling_cart(shopper):
            while not healed.is_set():
                await fill_cart(shopper)
                await asyncio.sleep(shopper.random.uniform(0, 1))

        for shopper in shoppers:
            tasks.create_task(keep_filling_cart(shopper))
        await asyncio.sleep(1)
        async with cluster.split("n1,n2", "n3,n4,n5"):
            await asyncio.gather(*map(fill_cart, shoppers))
            await asyncio.sleep(5)
        healed.set()
    await cluster.recover()

    assert_no_errors(shoppers)
    for shopper in shoppers:
        assert await shopper.send("GET", f"{shop}/cart") == shopper.added

"""Two linked regions of the previous release are upgraded node by node under load."""

import asyncio
import itertools
from contextlib import asynccontextmanager

import pytest

from dynamo import JSON, Client
from tests.cluster.regions import run
from tests.support.processes import eventually, free_base_port
from tests.support.redis_client import connected
from tests.support.releases import (
    BAD_LOG,
    NEW,
    Node,
    upgrade,
    wait_until_connected,
)

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(1200)]

PORTS = 12
KEYS = 100


class Region:
    """Three nodes, their operator, and their clients. Any failure of a request ends those.

    Attributes:
        items: each was put into the cart, stored as a key, and counted.
    """

    def __init__(self, name, home, base_port):
        (home / name).mkdir()
        self.name, self.card, self.items = name, home / f"{name}.card", []
        self.nodes = [Node(home / name, base_port, number) for number in range(3)]
        self.urls = [node.url for node in self.nodes]
        self._redis_ports = dict(zip(self.nodes, itertools.count(base_port + 6), strict=False))
        self._balanced, self._in_round = self.nodes, asyncio.Lock()
        self._set_ports("redis_port", base_port + 6)
        self._set_ports("link_port", base_port + 9)

    def _set_ports(self, setting, first):
        for port, node in enumerate(self.nodes, start=first):
            node.settings.write_text(f"{node.settings.read_text()}{setting} = {port}\n")

    async def do(self, *arguments):
        status, output = await run(*arguments, "--config", self.nodes[0].settings)
        assert status == 0, output
        return output

    async def redis(self, *commands, turn=0):
        node = self._balanced[turn % len(self._balanced)]
        async with connected(self._redis_ports[node]) as client:
            return await client.pipeline(*commands)

    async def restart(self, meanwhile):
        """Node by node. Each is drained of Redis clients first, as by a load balancer."""
        for node in self.nodes:
            async with self._in_round:
                self._balanced = [other for other in self.nodes if other is not node]
            await node.stop()
            await meanwhile()
            await node.start(NEW)
            await wait_until_connected(self.nodes)
            self._balanced = self.nodes
            await meanwhile()

    @asynccontextmanager
    async def shopping(self):
        is_over = asyncio.Event()
        async with Client(self.urls) as client, asyncio.TaskGroup() as group:
            group.create_task(self._shop(carts_of(client), is_over))
            yield
            is_over.set()

    async def _shop(self, carts, is_over):
        while not is_over.is_set():
            item = f"{self.name}{len(self.items)}"
            found = await carts.get("cart")  # `update` needs upgraded nodes
            await carts.put("cart", [*(found.value or []), item], context=found.context)
            async with self._in_round:
                commands = ("INCR", "visits"), ("SET", item, item)
                counted, stored = await self.redis(*commands, turn=len(self.items))
            assert (type(counted), stored) == (int, "OK"), counted
            self.items.append(item)
            await asyncio.sleep(0.05)

    async def goes_on(self):
        wanted = len(self.items) + 10
        await eventually(lambda: len(self.items) >= wanted, within_s=60, what="ten further items")


def carts_of(client):
    return client.bucket(
        "carts", codec=JSON, resolve=lambda all_: sorted({*itertools.chain(*all_)})
    )


@pytest.fixture
async def regions(tmp_path):
    base_port = free_base_port(2 * PORTS)
    made = Region("eu", tmp_path, base_port), Region("us", tmp_path, base_port + PORTS)
    yield made
    await asyncio.gather(*(node.stop() for region in made for node in region.nodes))


async def found(region, program):
    """A cluster with keys in a bucket of its own name."""
    await asyncio.gather(*(node.start(program) for node in region.nodes))
    await wait_until_connected(region.nodes)
    async with Client(region.urls) as client:
        await client.bucket("carts").set_properties({"allow_mult": True})
        await client.bucket(region.name).put_many({str(key): b"old" for key in range(KEYS)})


async def old_keys(region, bucket):
    async with Client(region.urls) as client:
        held = [await client.bucket(bucket).get(str(key)) for key in range(KEYS)]
    return sum([value.body for value in one.siblings] == [b"old"] for one in held)


async def link(eu, us):
    for region in eu, us:
        region.card.write_text(await region.do("region", "card", region.name))
    await eu.do("region", "add", us.card)
    await us.do("region", "add", eu.card)
    for order, what in (
        ((eu, us), "--bucket carts"),
        ((eu, us), "--type redis --bucket 0 --claims each --deletes lose"),
        ((us, eu), "--bucket us"),
    ):
        for region in order:
            await region.do("region", "share", "--among", "eu,us", *what.split())
    await eu.do("region", "wait", "us", "--timeout", 300)


async def test_linked_regions_lose_no_write_during_rolling_upgrade(old, regions):
    eu, us = regions

    async def both_go_on():
        await asyncio.gather(eu.goes_on(), us.goes_on())

    for region in regions:
        await found(region, old)
    await link(eu, us)

    async with eu.shopping(), us.shopping():
        await eu.restart(both_go_on)
        # Regions on different releases replicate in both directions.
        await eu.do("region", "wait", "us", "--timeout", 300)
        await us.do("region", "wait", "eu", "--timeout", 300)
        await us.restart(both_go_on)
        for region in regions:
            assert await upgrade(region.nodes[0]) == (0, "")
            await both_go_on()

    await eu.do("region", "wait", "us", "--timeout", 300)
    await us.do("region", "wait", "eu", "--timeout", 300)
    items = sorted(eu.items + us.items)
    for region in regions:
        async with Client(region.urls) as client:
            assert sorted((await carts_of(client).get("cart")).value) == items
        assert await region.redis(("GET", "visits"), ("MGET", *items)) == [
            b"%d" % len(items),
            [item.encode() for item in items],
        ]
        assert await old_keys(region, "us") == KEYS
        assert not [bad for node in region.nodes for bad in BAD_LOG.findall(node.log.read_text())]
    assert (await old_keys(eu, "eu"), await old_keys(us, "eu")) == (KEYS, 0)

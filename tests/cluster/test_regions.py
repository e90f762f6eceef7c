"""Regions of real nodes: the commands, the certificates, and a link that is cut under load."""

import asyncio
import itertools
import re
import shlex
import signal
import time
from contextlib import AsyncExitStack

import pytest

from dynamo import JSON, Client
from dynamo.local.regions import PORTS_APART, Distance
from tests.cluster.harness import dynamo, free_base_port
from tests.cluster.regions import flush, share, status_of, two_regions
from tests.unit.resp.talk import connected

pytestmark = pytest.mark.cluster


async def run(*arguments):
    async with dynamo(*arguments) as command:
        return await command.ends(), command.said + await command.errors()


async def test_the_first_steps_of_two_secure_regions_work(tmp_path):
    base_port = free_base_port(2 * PORTS_APART)
    options = "--nodes", 1, "--base-port", base_port, "--data-dir", tmp_path, "--secure"
    async with dynamo("up", "--regions", "eu,us", "--delay-ms", 40, *options) as up:
        await up.says("Ctrl-C stops")
        for line in re.findall(r"^  dynamo (.*)", up.said, re.MULTILINE):
            status, said = await run(*shlex.split(line))
            assert status == 0, said
        assert said.strip() == "hello"
        assert await up.ends(signal.SIGTERM) == 0


class Shop:
    """The clients of one region, at both doors. Any failure of a request ends them."""

    def __init__(self, name, client, talk):
        self.added, self.written_at_s = set(), {}
        self.carts = client.bucket(
            "carts", codec=JSON, resolve=lambda all_: sorted({*itertools.chain(*all_)})
        )
        self.name, self.talk = name, talk

    async def shop(self, lasts_s):
        until_s = time.monotonic() + lasts_s
        while time.monotonic() < until_s:
            item = f"{self.name}{len(self.added)}"
            await self.carts.update("cart", lambda cart, item=item: [*(cart or []), item])
            counted, stored = await self.talk.pipeline(("INCR", "visits"), ("SET", item, 1))
            assert (type(counted), stored) == (int, "OK")
            self.added.add(item)
            self.written_at_s[item] = time.monotonic()
            await asyncio.sleep(0.02)


@pytest.mark.thorough
@pytest.mark.timeout(600)
async def test_the_link_is_cut_under_load_and_then_a_region_is_lost(tmp_path):
    distance = Distance(0.04)
    async with two_regions(tmp_path, distance) as regions, AsyncExitStack() as stack:
        shops = []
        for name, cluster in regions.items():
            client = await stack.enter_async_context(Client(cluster.urls))
            await client.bucket("carts").set_properties({"allow_mult": True})
            port = cluster.nodes["n2"].config.redis_port
            shops.append(Shop(name, client, await stack.enter_async_context(connected(port))))
        eu, us = shops
        await share(regions, "default", "carts")
        await share(regions, "redis", "0", claims="each")
        await eu.talk.pipeline(("SET", "login", "alice"))
        await flush(regions)
        await asyncio.gather(eu.shop(3), us.shop(3))

        distance.is_open.clear()
        assert await eu.talk.pipeline(("DEL", "login")) == [1]
        await asyncio.gather(eu.shop(20), us.shop(20))
        assert (await status_of(regions["eu"])).lag_ms > 19_000
        assert await us.talk.pipeline(("EXISTS", "login")) == [1]
        distance.is_open.set()
        await asyncio.gather(eu.shop(3), us.shop(3))
        await flush(regions)
        for one in shops:
            assert set((await one.carts.get("cart")).value) == eu.added | us.added
            counted = await one.talk.pipeline(("INCRBY", "visits", 0), ("EXISTS", "login"))
            assert counted == [len(eu.added | us.added), 0]

        await us.shop(2)
        distance.is_open.clear()
        await us.shop(2)
        asked_s, lag_ms = time.monotonic(), (await status_of(regions["us"])).lag_ms
        await asyncio.gather(*(node.kill() for node in regions["us"].nodes.values()))
        held = await eu.talk.pipeline(*(("EXISTS", item) for item in us.written_at_s))
        lost_at_s = [
            at_s
            for at_s, is_held in zip(us.written_at_s.values(), held, strict=True)
            if not is_held
        ]
        assert lost_at_s
        assert asked_s - min(lost_at_s) <= lag_ms / 1000 < 10
        await eu.shop(1)

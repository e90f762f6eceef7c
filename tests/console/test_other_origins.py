"""The manual's JavaScript, in a page of another origin."""

import asyncio
import re
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from playwright.async_api import Error

from dynamo import JSON, Client
from dynamo.local.cluster import LocalCluster
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

MANUAL = Path(__file__).parents[2] / "docs/http/javascript.md"


async def blank(_request):
    return web.Response(text="<!doctype html><link rel=icon href=data:,>", content_type="text/html")


def read_blocks(heading):
    section = MANUAL.read_text().split(f"## {heading}")[1].split("\n## ")[0]
    return dict(re.findall(r"```(\w+)\n(.*?)```", section, re.DOTALL))


async def test_example_resolves_conflict_only_from_allowed_origin(browser, tmp_path):
    blocks, printed = read_blocks("Resolve a conflict"), []

    def allow(config):
        return replace(config, http_origins=(f"http://localhost:{site.port}",))

    async with (
        RawTestServer(blank) as site,
        LocalCluster(tmp_path / "data", nodes=1, base_port=free_base_port(1), adjust=allow) as one,
        await browser.new_page() as page,
    ):
        example = f"async () => {{ {blocks['js'].replace('http://127.0.0.1:8098', one.urls[0])} }}"
        page.on("console", lambda message: message.type == "log" and printed.append(message.text))
        await page.goto(f"http://127.0.0.1:{site.port}")
        with pytest.raises(Error, match="Failed to fetch"):
            await page.evaluate(example)
        await page.goto(f"http://localhost:{site.port}")
        await page.evaluate(example)
        with pytest.raises(Error, match="Failed to fetch"):
            await page.evaluate("url => fetch(url)", f"{one.urls[0]}/admin/members")
    assert printed == blocks["text"].splitlines()


async def test_watch_example_shows_another_clients_changes(browser, tmp_path):
    resolve, watch = read_blocks("Resolve a conflict"), read_blocks("See other users' changes")
    printed = asyncio.Queue()

    def allow(config):
        return replace(config, http_origins=(f"http://localhost:{site.port}",))

    async with (
        RawTestServer(blank) as site,
        LocalCluster(tmp_path / "data", nodes=1, base_port=free_base_port(1), adjust=allow) as one,
        Client(one.urls) as client,
        await browser.new_page() as page,
        asyncio.timeout(60),
    ):
        code = (resolve["js"] + watch["js"]).replace("http://127.0.0.1:8098", one.urls[0])
        await page.goto(f"http://localhost:{site.port}")
        page.on("console", lambda event: event.type == "log" and printed.put_nowait(event.text))
        trolleys = client.bucket("trolleys", codec=JSON)
        missing = await trolleys.get("ann")
        await page.evaluate(f"async () => {{ {code} }}")
        for line in [*resolve["text"].splitlines(), "milk, tea"]:
            assert await printed.get() == line
        await trolleys.put("ann", ["eggs"], context=missing.context)
        assert await printed.get() == "eggs, milk, tea"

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


async def test_examples_run_only_from_allowed_origin(browser, tmp_path):
    blocks = re.findall(r"```(\w+)\n(.*?)```", MANUAL.read_text(), re.DOTALL)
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
        await client.ensure_bucket_type("sets", {"datatype": "set"})
        await client.ensure_bucket_type("sales", {"consistent": True})
        await client.ensure_bucket_type("rooms", {"group_separator": "/"})
        code = "".join(text for language, text in blocks if language == "js")
        code = re.sub(r"http://127\.0\.0\.1:\d+", one.urls[0], code)
        page.on("console", lambda event: event.type == "log" and printed.put_nowait(event.text))
        await page.goto(f"http://127.0.0.1:{site.port}")
        async with page.expect_event("pageerror") as failure:
            await page.add_script_tag(content=code, type="module")
        assert "http_origins" in (await failure.value).message

        await page.goto(f"http://localhost:{site.port}")
        with pytest.raises(Error, match="Failed to fetch"):
            await page.evaluate("url => fetch(url)", f"{one.urls[0]}/admin/members")
        await page.add_script_tag(content=code, type="module")
        shown = "".join(text for language, text in blocks if language == "text")
        for line in [*shown.splitlines(), "hello"]:
            assert await printed.get() == line
        messages = client.bucket("messages", bucket_type="rooms", codec=JSON)
        await messages.put("lobby/1", {"1": "older than the watched range"})
        await messages.put("lobby/9", {"1": "hi"})
        assert await printed.get() == "hi"
        await messages.delete("lobby/9")
        assert await printed.get() == "lobby/9 was deleted"

"""Runs every example of the manual's page on watches, unchanged, against real nodes."""

import asyncio
import os
import re
import signal
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from dynamo import TEXT, Client
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import NO_ROOT_CERTIFICATES, free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

ROOT = Path(__file__).parents[2]
BLOCKS = re.findall(r"```(\w+)\n(.*?)```", (ROOT / "docs/http/watches.md").read_text(), re.S)
INTERPRETERS = {"sh": ("bash", "-c"), "python": (sys.executable, "-uc")}


async def prints(read_line, pattern):
    """Wait for a line that matches, and return all lines up to it."""
    lines = []
    async with asyncio.timeout(60):
        while not lines or not re.search(pattern, lines[-1]):
            line = await read_line()
            assert line, f"the example ended after {lines}"
            lines.append(line.decode().rstrip("\n"))
    return lines


@asynccontextmanager
async def in_process(interpreter, code, url):
    process = await asyncio.create_subprocess_exec(
        *interpreter,
        code,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env={
            **os.environ,
            **NO_ROOT_CERTIFICATES,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "DYNAMO_NODES": url,
        },
        start_new_session=True,
    )
    try:
        yield process.stdout.readline
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


@asynccontextmanager
async def in_page(browser, origin, code):
    lines = asyncio.Queue()
    async with await browser.new_page() as page:
        page.on("console", lambda message: lines.put_nowait(message.text.encode()))
        await page.goto(origin)
        await page.add_script_tag(content=code, type="module")
        yield lines.get


async def blank(_request):
    return web.Response(text="<!doctype html><link rel=icon href=data:,>", content_type="text/html")


async def test_examples_follow_changes_across_a_restart(browser, tmp_path):
    *programs, (_, shown) = BLOCKS
    assert [language for language, _ in programs] == ["sh", "python", "js", "sh"]
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        origin = f"http://localhost:{(await enter(RawTestServer(blank))).port}"
        cluster = ForkedCluster(
            tmp_path / "data",
            nodes=3,
            base_port=free_base_port(3),
            adjust=lambda config: replace(config, http_origins=(origin,)),
        )
        url, *other_urls = (await enter(cluster)).urls
        todo = (await enter(Client(other_urls))).bucket("todo", codec=TEXT)
        await todo.put("home/1", "milk", w="all")
        examples = []
        for language, text in programs:
            code = text.replace("http://127.0.0.1:8098", url)
            if language == "js":
                examples.append(await enter(in_page(browser, origin, code)))
            else:
                examples.append(await enter(in_process(INTERPRETERS[language], code, url)))
        command, python, javascript, curl = examples

        printed = await prints(curl, "synced")
        for line in shown.splitlines():
            pattern = ".*".join(map(re.escape, line.split("...")))
            assert any(re.fullmatch(pattern, event) for event in printed), printed
        for example in (command, python, javascript):
            await prints(example, "home/1.*milk")

        await cluster.nodes["n1"].kill()
        await todo.delete("home/1")
        await todo.put("home/2", "tea")
        await cluster.nodes["n1"].start()
        await prints(command, "home/1.*deleted")
        await prints(python, r"^\{'home/2': 'tea'\}$")
        await prints(javascript, r'^\[\["home/2",\["tea"\]\]\]$')

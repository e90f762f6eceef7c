"""A node in this process, on which tests run `dynamo dump` and `dynamo restore`."""

import asyncio
import itertools
from contextlib import asynccontextmanager
from pathlib import Path

from click.testing import CliRunner

from dynamo.cli import main
from dynamo.client.client import Client
from dynamo.errors import NotReady
from dynamo.features.dumps.node.dump_reader import DumpReader
from tests.support.http_client import serving
from tests.unit.http.nodes import STARTED_AT_MS, running

NAMES = {f"k{number}" for number in range(12)}
FOUNDING_TIMES_MS = itertools.count(STARTED_AT_MS)
DUMP, PARTIAL = Path("a.dump"), Path("a.dump.partial")


class Served:
    def __init__(self, node, url, client):
        self.node, self.url, self.bucket = node, url, client.bucket("b")

    async def run(self, *words, **how):
        invoke = CliRunner(env={"DYNAMO_NODES": self.url}).invoke
        return await asyncio.to_thread(invoke, main, words, catch_exceptions=False, **how)

    async def names(self):
        return {name async for name in self.bucket.list_keys()}

    def fail_pages(self, *, after, times):
        page, verdicts = self.node.installed[DumpReader].read_page, [False] * after + [True] * times

        async def failing(wanted):
            if verdicts and verdicts.pop(0):
                raise NotReady("n2 is down")
            return await page(wanted)

        self.node.installed[DumpReader].read_page = failing


@asynccontextmanager
async def served(names=(), **options):
    born_ms = next(FOUNDING_TIMES_MS)  # it distinguishes the clusters
    options.setdefault("wall_ms", lambda: born_ms)
    async with running(**options) as node, serving(node) as server:
        url = f"http://127.0.0.1:{server.port}"
        async with Client([url]) as client:
            for name in names:
                await client.bucket("b").put(name, b"v")
            yield Served(node, url, client)

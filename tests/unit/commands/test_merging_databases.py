"""The confirmation and the warning before a Redis database loses its transactions."""

import asyncio
import io
from contextlib import asynccontextmanager

import pytest
from click.testing import CliRunner

from dynamo.api.api import Api
from dynamo.cli import main
from dynamo.client.regions import RegionAdmin
from dynamo.core.buckets.property_settings import DATABASES
from dynamo.core.ids import Bucket
from dynamo.core.reports.regions import Regions
from dynamo.http.server.server import HttpServer
from tests.unit.http.nodes import running

SLOPPY = '{"sloppy_quorum":true}'


class Terminal(io.BytesIO):
    def isatty(self):
        return True


@asynccontextmanager
async def command_line():
    async with running() as node:
        api = Api(node)
        server = HttpServer(api)
        await server.start()
        runner = CliRunner(env={"DYNAMO_NODES": f"http://127.0.0.1:{server.port}"})

        async def run(line, stdin):
            return await asyncio.to_thread(runner.invoke, main, line.split(), input=stdin)

        try:
            yield node, run
        finally:
            await server.stop()
            api.stop()


@pytest.mark.parametrize(
    "line",
    [
        f"bucket update --type redis 0 {SLOPPY}",
        f"bucket-type update redis {SLOPPY}",
        "bucket reset --type redis 0",
    ],
)
@pytest.mark.parametrize("how", ["declined", "accepted", "--yes", "script"])
async def test_change_to_merging_lists_the_lost_commands_once(line, how):
    async with command_line() as (node, run):
        if "reset" in line:
            await node.bucket_properties.change(Bucket(b"redis", b""), {"sloppy_quorum": True})
            await node.bucket_properties.change(DATABASES[0], {"sloppy_quorum": False})
        typed = {"declined": Terminal(b"n\n"), "accepted": Terminal(b"y\n"), "--yes": Terminal()}
        done = await run(f"{line} --yes" if how == "--yes" else line, typed.get(how, ""))
        assert done.output.count("MSETNX") == 1
        assert done.exit_code == (1 if how == "declined" else 0)
        assert (DATABASES[0] in node.modes.ordered) is (how == "declined")


async def test_other_changes_are_not_questioned():
    async with command_line() as (node, run):
        await node.bucket_properties.change(DATABASES[1], {"sloppy_quorum": True})
        for rest in ('--type redis 0 {"r":"all"}', f"--type redis 1 {SLOPPY}", f"b {SLOPPY}"):
            done = await run(f"bucket update {rest}", Terminal())
            assert (done.exit_code, "MSETNX" in done.output) == (0, False)


async def test_sharing_an_ordered_database_asks_first(monkeypatch):
    async def status(_admin):
        return Regions(name="eu", regions=[], shares=[])

    monkeypatch.setattr(RegionAdmin, "status", status)
    async with command_line() as (_, run):
        done = await run("region share --type redis --bucket 3 --among eu,us", Terminal(b"n\n"))
        assert "database 3." in done.output
        assert "Aborted" in done.output

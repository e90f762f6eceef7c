"""The procedure in docs/operate/erasure.md leaves no deleted data in any file."""

import asyncio
import json
import os
import re
import zlib
from contextlib import suppress
from itertools import count
from pathlib import Path

import aiohttp
import pytest
import redis.asyncio as redis

from dynamo import Client
from dynamo.local.cluster import LocalCluster
from dynamo.settings.toml_files import load_shared
from tests.support.processes import dynamo, free_base_port

pytestmark = pytest.mark.cluster

PAGE = Path(__file__).parents[2] / "docs/operate/erasure.md"
KINDS = {"value", "large", "name", "term", "flushed", "member", "locked", "hinted"}


def secret(kind, size=32):
    return f"SECRET-{kind}-".encode() + os.urandom(size)


def kinds_in(content):
    return {kind.decode() for kind in re.findall(rb"SECRET-([a-z]+)-", content)}


def kinds_below(directory):
    files = [path for path in directory.rglob("*") if path.is_file() and path.suffix != ".log"]
    return set().union(*(kinds_in(path.read_bytes()) for path in files))


def kinds_in_dump(path):
    _, frames = path.read_bytes().split(b"\n", 1)
    kinds = set()
    while frames:
        end = 4 + int.from_bytes(frames[:4])
        kinds |= kinds_in(zlib.decompress(frames[4:end]))
        frames = frames[end + 32 :]
    return kinds


async def run(*words):
    async with dynamo(*words) as command:
        assert await command.ends() == 0, command.output + await command.errors()
        return command.output + await command.errors()


async def kill_during_transactions(node):
    """Leave locks and commit records behind."""
    committed = asyncio.Event()

    async def transact(client, lane):
        with suppress(redis.RedisError):
            for number in count():
                await client.mset({f"{lane}:{number % 2}:{key}": secret("locked") for key in "ab"})
                committed.set()

    async with redis.Redis(port=node.settings.node.redis_port, retry=None) as client:
        writers = asyncio.gather(*(transact(client, lane) for lane in range(8)))
        await committed.wait()
        await node.kill()
        await writers


async def is_ready_to_compact(cluster):
    """The conditions of step 2."""
    async with dynamo("divergence") as comparison:
        if await comparison.ends():
            return False
    reports = json.loads(await run("tombstones", "--json")).values()
    if any(report["held"] or report["expired"]["keys"] for report in reports):
        return False
    pattern = re.search(r"grep -E '(.*)'", PAGE.read_text())[1]
    async with aiohttp.ClientSession() as http:
        for url in cluster.urls:
            metrics = await (await http.get(f"{url}/metrics")).text()
            values = [line.split()[-1] for line in metrics.splitlines() if re.match(pattern, line)]
            if list(map(float, values)) != [0, 0, 0]:
                return False
    return True


@pytest.mark.costly("unit/commands/test_compact.py", "test_compact_erases_deleted_values")
@pytest.mark.timeout(600)
async def test_procedure_erases_deleted_data_from_nodes_backups_and_dumps(tmp_path, monkeypatch):
    settings = tmp_path / "quick.toml"
    settings.write_text("[cluster]\npartitions = 8\nstragglers_s_max = 2.0\n")
    data = tmp_path / "data"
    options = {"base_port": free_base_port(3), "shared": load_shared(settings)}
    async with LocalCluster(data, nodes=3, serves_redis=True, **options) as cluster:
        monkeypatch.setenv("DYNAMO_NODES", ",".join(cluster.urls))
        n1, _, n3 = cluster.nodes.values()
        async with (
            Client(n1.url) as client,
            redis.Redis(port=n1.settings.node.redis_port) as database,
        ):
            customers = client.bucket("customers")
            await customers.put("kept", secret("kept"))
            await customers.put("SECRET-name-", secret("value"), indexes={"a_bin": "SECRET-term-"})
            await customers.put("large", secret("large", 2**20))
            await client.bucket("sessions").put("k", secret("flushed"))
            await database.sadd("set", *(secret("member", 200) for _ in range(3000)))
            await run("dump", tmp_path / "old.dump")
            await kill_during_transactions(n3)
            await customers.put("hinted", secret("hinted"))
            assert kinds_below(data) == {*KINDS, "kept"}

            for key in "SECRET-name-", "large", "hinted":
                await run("delete", "customers", key)
            await run("bucket", "flush", "sessions", "--yes")
            await n3.restart()

            async def is_deleted():
                with suppress(redis.RedisError):
                    for key in await database.keys():
                        await database.delete(key)
                    return await is_ready_to_compact(cluster) and not await database.keys()

            for line in re.findall(r"^dynamo (?:status|hints) .*", PAGE.read_text(), re.M)[:2]:
                await run(*line.split()[1:])
            async with asyncio.timeout(300):
                while not await is_deleted():  # noqa: ASYNC110
                    await asyncio.sleep(2)
        assert kinds_below(data) > {"kept"}

        for node in cluster.nodes.values():
            await node.stop()
            assert "Warning" not in await run("compact", "--data-dir", data / node.node_id / "data")
            await node.restart()
        await run("dump", tmp_path / "new.dump")
        await run("backup", tmp_path / "backup", "--data-dir", data)
        assert kinds_below(data) == kinds_below(tmp_path / "backup") == {"kept"}
        assert kinds_in_dump(tmp_path / "new.dump") == {"kept"}
        assert kinds_in_dump(tmp_path / "old.dump") > {"kept"}

"""A cluster of an earlier release is upgraded node by node, and clients do not notice."""

import asyncio
import json
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from dynamo.client.client import Client
from dynamo.client.errors import Refused
from dynamo.errors import DynamoError
from dynamo.version import VERSION
from tests.cluster.witnesses import Witnesses
from tests.support.processes import dynamo, eventually, free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(900)]

NEW = (sys.executable, "-m", "dynamo")
BAD_LOG = re.compile(r"protocol broken|a fact was refused|does not decode|Traceback")


class Release(NamedTuple):
    commit: str
    version: str


@pytest.fixture(
    params=[Release("19f4cde", "0.1.0"), Release("12f5cc1", "0.2.0")], ids=lambda one: one.version
)
def release(request):
    return request.param


@pytest.fixture
def old(release, tmp_path_factory):
    return built(release, tmp_path_factory.mktemp("release"))


def built(release, home):
    """The command of the release, built from the history. `-I` keeps it from this checkout."""
    root, archive = Path(__file__).parents[2], home / "dynamo-kv.tar.gz"
    pack = ["git", "archive", "--prefix=s/", "-o", archive, release.commit]
    subprocess.run(pack, cwd=root, check=True)
    subprocess.run([sys.executable, "-m", "venv", home], check=True)
    python = (home / "bin/python", "-I", "-m")
    subprocess.run([*python, "pip", "install", "-q", archive], check=True)
    return (*python, "dynamo")


class Node:
    """One of three nodes, with settings that both versions know."""

    def __init__(self, home, base_port, number):
        self.name, self.url = f"n{number + 1}", f"http://127.0.0.1:{base_port + number}"
        self.settings, self.log = home / f"{self.name}.toml", home / f"{self.name}.log"
        self.process = None
        seeds = [f"n{other + 1}@127.0.0.1:{base_port + 3 + other}" for other in range(3)]
        self.settings.write_text(
            f'[node]\nnode_id = "{self.name}"\ndata_dir = "{self.name}"\n'
            f"seeds = {json.dumps(seeds)}\n"
            f"http_port = {base_port + number}\nrpc_port = {base_port + 3 + number}\n"
        )

    async def start(self, program):
        with self.log.open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *(*program, "serve", "--config", self.settings, "--stop-on-eof"),
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )

    async def stop(self):
        if self.process is not None and self.process.returncode is None:
            self.process.send_signal(signal.SIGTERM)
            assert await self.ends() == 0

    async def ends(self):
        status = await asyncio.wait_for(self.process.wait(), 60)
        self.process.stdin.close()
        return status

    async def reaches_all(self):
        try:
            async with Client([self.url]) as client:
                await client.bucket("probe").put("k", b"x", pw=3)
        except DynamoError:
            return False
        return True


@pytest.fixture
async def nodes(tmp_path):
    base_port = free_base_port(6)
    made = [Node(tmp_path, base_port, number) for number in range(3)]
    yield made
    await asyncio.gather(*(node.stop() for node in made))


async def whole(nodes):
    for node in nodes:
        await eventually(node.reaches_all, within_s=60, what=f"{node.name} writes to all replicas")


async def upgrade(node):
    async with dynamo("cluster", "upgrade", "--yes", "--node", node.url) as command:
        return await command.ends(), await command.errors()


async def test_nodes_go_forward_and_back_and_the_level_is_raised_under_load(release, old, nodes):
    n1, n2, n3 = nodes
    urls, clients = [node.url for node in nodes], Witnesses("rolling", keys=200)

    async def restart(node, program):
        await node.stop()
        await clients.go_on()
        await node.start(program)
        await whole(nodes)
        await clients.go_on()

    async def is_refused_for(reason):
        status, errors = await upgrade(n2)
        return status == 1 and reason in errors

    async def finds_both():
        with suppress(DynamoError):  # while the old values are being indexed
            return (await sessions.query_page("user_bin", "ann")).keys == ["new", "old"]

    await asyncio.gather(*(node.start(old) for node in nodes))
    await whole(nodes)
    await clients.write_all(urls, in_bulk=False)  # 0.1.0 has no bulk requests
    async with clients.asking(urls, direct=False), Client([n2.url]) as client:
        sessions = client.bucket("sessions")
        await sessions.put("old", b"x", indexes={"user_bin": "ann"})
        assert f"restart every node with {VERSION}" in (await upgrade(n2))[1]
        for node in nodes:
            await restart(node, NEW)
        await restart(n1, old)
        assert await is_refused_for(f"n1 runs version {release.version}")
        await restart(n1, NEW)
        await n3.stop()
        assert await is_refused_for("n3 is down")
        await restart(n3, NEW)
        with pytest.raises(Refused, match="needs level 3"):
            await sessions.query_page("user_bin", "ann")
        assert await upgrade(n2) == (0, "")
        await sessions.put("new", b"x", ttl_s=600, indexes={"user_bin": "ann"})
        await eventually(finds_both, within_s=60, what="the index has old and new values")
        await n1.stop()
        await n1.start(old)
        assert await n1.ends() == 1
        assert "format 12" in n1.log.read_text()
        await restart(n1, NEW)
    await clients.read_all(urls)
    assert (clients.failures, clients.wrong) == ([], [])
    assert not [found for node in nodes for found in BAD_LOG.findall(node.log.read_text())]

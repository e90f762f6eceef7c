"""Builds earlier releases from the Git history and runs their nodes, for upgrade tests."""

import asyncio
import json
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from dynamo.client.client import Client
from dynamo.errors import DynamoError
from tests.support.processes import dynamo, eventually

NEW = (sys.executable, "-m", "dynamo")
BAD_LOG = re.compile(
    "peer protocol violation|gossiped record rejected|does not decode|Traceback"
    "|protocol broken|a fact was refused"  # the wording of releases up to 0.7.0
)


class Release(NamedTuple):
    commit: str
    version: str
    level_max: int


RELEASES = {
    release.version: release
    for release in (
        Release("19f4cde", "0.1.0", level_max=1),
        Release("12f5cc1", "0.2.0", level_max=2),
        Release("e2f7086", "0.3.0", level_max=3),
        Release("92cb812", "0.4.0", level_max=4),
        Release("acf2c71", "0.5.0", level_max=5),
        Release("d603bca", "0.6.0", level_max=6),
        Release("93a1d79", "0.7.0", level_max=7),
        Release("6185c1c", "0.8.0", level_max=8),
        Release("7d60e12", "0.9.0", level_max=9),
        Release("25a1e5e", "0.10.0", level_max=10),
        Release("eb677b0", "0.11.0", level_max=10),
        Release("812c009", "0.12.0", level_max=11),
    )
}


def build_release(release, home):
    """The command of the release, built from the history. `-I` keeps it from this checkout."""
    root, archive = Path(__file__).parents[2], home / "dynamo-kv.tar.gz"
    pack = ["git", "archive", "--prefix=s/", "-o", archive, release.commit]
    subprocess.run(pack, cwd=root, check=True)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True)
    python = (home / "bin/python", "-I", "-m")
    pip = (sys.executable, "-m", "pip", "--python", python[0])
    subprocess.run([*pip, "install", "-q", "--no-compile", archive], check=True)
    return (*python, "dynamo")


class Node:
    """One of `count` nodes, with settings that both versions know."""

    def __init__(self, home, base_port, number, count=3):
        self.name, self.url = f"n{number + 1}", f"http://127.0.0.1:{base_port + number}"
        self.settings, self.log = home / f"{self.name}.toml", home / f"{self.name}.log"
        self.process = None
        seeds = [f"n{other + 1}@127.0.0.1:{base_port + count + other}" for other in range(count)]
        self.settings.write_text(
            f'[node]\nnode_id = "{self.name}"\ndata_dir = "{self.name}"\n'
            f"seeds = {json.dumps(seeds)}\n"
            f"http_port = {base_port + number}\nrpc_port = {base_port + count + number}\n"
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

    async def reaches_all(self, key="k"):
        try:
            async with Client([self.url]) as client:
                await client.bucket("probe").put(key, b"x", pw=3)
        except DynamoError:
            return False
        return True


async def wait_until_connected(nodes):
    for node in nodes:
        await eventually(node.reaches_all, within_s=60, what=f"{node.name} writes to all replicas")


async def upgrade(node):
    async with dynamo("cluster", "upgrade", "--yes", "--node", node.url) as command:
        return await command.ends(), await command.errors()

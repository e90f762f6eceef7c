"""Builds the previous release from the Git history and runs its nodes, for upgrade tests."""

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
BAD_LOG = re.compile("peer protocol violation|gossiped record rejected|does not decode|Traceback")


class Release(NamedTuple):
    commit: str
    version: str
    level_max: int


PREVIOUS_RELEASE = Release("10c543e", "0.15.0", level_max=14)
"""The release from which rolling upgrades start."""


def build_previous_release(home):
    """The command of the release, built from the history. `-I` keeps it from this checkout."""
    root, archive = Path(__file__).parents[2], home / "dynamo-kv.tar.gz"
    pack = ["git", "archive", "--prefix=s/", "-o", archive, PREVIOUS_RELEASE.commit]
    subprocess.run(pack, cwd=root, check=True)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True)
    python = (home / "bin/python", "-I", "-m")
    pip = (sys.executable, "-m", "pip", "--python", python[0])
    subprocess.run([*pip, "install", "-q", "--no-compile", archive], check=True)
    # Compile the server once, rather than in several nodes concurrently.
    subprocess.run([python[0], "-I", "-c", "import dynamo.serve"], check=True)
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

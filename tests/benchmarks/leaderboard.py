"""Imports a large leaderboard from Redis into three nodes, uses it, loses a disk, restores a dump.

    python -m tests.benchmarks.leaderboard [--players 1000000] [--rate 200] [--duration-s 5]

32 clients together send `--rate` commands a second, to the leaderboard or to small sorted sets in
turns. Meanwhile another one times GET. Each step ends with the most memory that a node has had.
"""

import argparse
import asyncio
import random
import tempfile
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import uvloop

from chaos.clusters.local.ports import free_ports
from dynamo.bench.cpu import cpu_s
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import memory_mb, percentile, tell
from tests.benchmarks.long_joins import scores
from tests.conformance.redis.real_server import redis_server
from tests.support.processes import dynamo, free_base_port
from tests.support.redis_client import Error, connected

CLIENTS = 32


@asynccontextmanager
async def three_nodes(folder):
    """A cluster, and its Redis ports."""
    ports = dict(zip(("n1", "n2", "n3"), free_ports(3), strict=True))
    async with LocalCluster(
        folder,
        nodes=3,
        base_port=free_base_port(3),
        adjust=lambda config: replace(config, redis_port=ports[config.node_id]),
    ) as cluster:
        yield cluster, [*ports.values()]


class Leaderboard:
    def __init__(self, cluster, ports, source, options):
        self._cluster, self._ports, self._source, self._options = cluster, ports, source, options

    @asynccontextmanager
    async def step(self, name):
        pids, most_mb = [node.pid for node in self._cluster.nodes.values()], [0.0]

        async def watch():
            while True:
                most_mb.extend(memory_mb(pid)["Anon"] for pid in pids)
                await asyncio.sleep(0.5)

        began_s, before_s, watching = time.monotonic(), cpu_s(pids), asyncio.create_task(watch())
        try:
            yield
        finally:
            watching.cancel()
        took = f"{time.monotonic() - began_s:.1f} s, {cpu_s(pids) - before_s:.1f} s of nodes' CPU"
        tell(f"{name}: {took}, at most {max(most_mb):.0f} MB")

    async def command(self, *words):
        async with dynamo(*words, "--node", ",".join(self._cluster.urls)) as command:
            out, errors = await command.process.communicate()
        assert command.process.returncode == 0, (out + errors).decode()

    async def compare(self, port):
        """Every member with its score and rank."""
        async with connected(port) as ours, connected(self._source) as theirs:
            for at in range(0, self._options.players + 1, 5000):
                replies = []
                for client in ours, theirs:
                    client.send(("ZRANGE", "board", at, at + 4999, "WITHSCORES"), ("ECHO", "end"))
                    reply = b""
                    while not reply.endswith(b"end\r\n"):
                        reply += await client.reader.read(2**20) or b"closed, end\r\n"
                    replies.append(reply)
                assert replies[0] == replies[1], replies[0][:200]

    async def times_of_get_ms(self, is_large):
        options, taken_ms = self._options, []
        until_s, every_s = time.monotonic() + options.duration_s, CLIENTS / options.rate

        async def play(number):
            key, size = ("board", options.players) if is_large else (f"small{number}", 10)
            due_s = time.monotonic() + random.random() * every_s
            async with (
                connected(self._ports[number % 3]) as ours,
                connected(self._source) as theirs,
            ):
                while (due_s := due_s + every_s) < until_s:
                    await asyncio.sleep(due_s - time.monotonic())
                    player = f"player:{random.randrange(size)}"
                    reads = ("ZREVRANK", key, player), ("ZREVRANGE", key, 0, 9)
                    words = random.choice([("ZINCRBY", key, 7, player), *reads])
                    reply, right = await ours.ask(*words), await theirs.ask(*words)
                    while isinstance(reply, Error):
                        tell(f"{words[0]} {key} has failed: {reply}")
                        await asyncio.sleep(1)
                        again = words if words in reads else ("ZADD", key, right, player)
                        reply = await ours.ask(*again)

        async def get():
            async with connected(self._ports[0]) as client:
                while (began_s := time.monotonic()) < until_s:
                    if reply := await client.ask("GET", f"other{len(taken_ms)}"):
                        tell(f"GET has failed: {reply}")
                    taken_ms.append(1000 * (time.monotonic() - began_s))
                    await asyncio.sleep(0.003)

        await asyncio.gather(get(), *map(play, range(CLIENTS)))
        return taken_ms

    async def use_and_dump(self, file):
        nodes = self._cluster.nodes
        async with self.step("at rest"), connected(self._source) as client:
            for at in range(0, self._options.players, 1000):
                pairs = scores(range(at, at + 1000)).items()
                await client.ask("ZADD", "board", *(word for pair in pairs for word in pair[::-1]))
        async with self.step("checked, imported and compared"):
            await self.command("import", "--from", f"redis://127.0.0.1:{self._source}")
        taken_ms = {False: [], True: []}
        async with self.step("used"):
            for is_large in (False, True) * 3:
                taken_ms[is_large] += await self.times_of_get_ms(is_large)
        small, large = (percentile(some, 99) for some in taken_ms.values())
        tell(f"p99 of GET: {small:.1f} ms beside small keys, {large:.1f} ms beside the large one")
        await nodes["n3"].stop()
        await nodes["n3"].restart(wiped=True)
        async with self.step("refilled"):
            await self._rebuilt(nodes["n3"])
        async with self.step("compared at the refilled node"):
            await self.compare(self._ports[2])
        async with self.step("dumped"):
            await self.command("dump", file)

    async def restore(self, file):
        async with self.step("restored into a new cluster"):
            await self.command("restore", file)
        async with self.step("compared"):
            await self.compare(self._ports[1])

    async def _rebuilt(self, node):
        async with node.client(60) as client:
            while (await client.stats())["refill_nodes_left"]:  # noqa: ASYNC110  another process
                await asyncio.sleep(0.5)


async def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--players", type=int, default=1_000_000)
    parser.add_argument("--rate", type=float, default=200)
    parser.add_argument("--duration-s", type=float, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, redis_server(name) as source:
        for part in Leaderboard.use_and_dump, Leaderboard.restore:
            async with three_nodes(Path(name, part.__name__)) as (cluster, ports):
                await part(Leaderboard(cluster, ports, source, options), Path(name, "all.dump"))


if __name__ == "__main__":
    uvloop.run(main())

"""Messages a second and their CPU time on three nodes, beside a GET and beside Redis.

    python -m tests.benchmarks.pubsub [--rounds 3] [--messages 20000]

`redis-benchmark` publishes 100 bytes at one node, and the subscribers are at the other two. A run
ends when each subscriber has every message. The CPU time is that of all servers.
"""

import argparse
import asyncio
import tempfile
import time
from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median

import uvloop

from chaos.clusters.local.ports import free_ports
from dynamo.bench.cpu import cpu_s
from dynamo.bench.report import describe_interpreter
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.against_redis import redis_server
from tests.benchmarks.figures import tell
from tests.support.processes import eventually, free_base_port
from tests.support.redis_client import connected, encode_command

TEXT = "x" * 100
KEYS = 1000
MANY = 1000
CONNECTIONS = 16
IDLE_S = 5.0


class _Counting(asyncio.Protocol):
    size_bytes = 0

    def data_received(self, data):
        self.size_bytes += len(data)


async def _received(listeners, size_bytes):
    def has_all():
        return all(one.size_bytes >= size_bytes for one in listeners)

    await eventually(has_all, within_s=60, what="every subscriber has all messages")
    for one in listeners:
        one.size_bytes = 0


@dataclass
class _Servers:
    port: int
    subscribers_ports: list
    pids: list

    @asynccontextmanager
    async def subscribed(self, count):
        loop, ports, made = asyncio.get_running_loop(), self.subscribers_ports, []
        try:
            for number in range(count):
                port = ports[number % len(ports)]
                made.append(await loop.create_connection(_Counting, "127.0.0.1", port))
                made[-1][0].write(encode_command("SUBSCRIBE", "c"))
            await _received(listeners := [listener for _, listener in made], 1)
            yield listeners
        finally:
            for transport, _ in made:
                transport.abort()
        async with connected(self.port) as client:

            async def are_gone():
                return await client.ask("PUBSUB", "CHANNELS") == []

            await eventually(are_gone, within_s=60, what="the subscribers are gone")

    async def run(self, count, subscribers, connections):
        """Commands a second, and microseconds of CPU for each. Without subscribers, GETs."""
        words = ("PUBLISH", "c", TEXT) if subscribers else ("GET", "key:__rand_int__")
        options = ("-p", self.port, "-c", connections, "-n", count, "-r", KEYS, *words)
        async with self.subscribed(subscribers) as listeners:
            before_s, began_s = cpu_s(self.pids), time.monotonic()
            process = await asyncio.create_subprocess_exec(
                "redis-benchmark", *map(str, options), stdout=asyncio.subprocess.DEVNULL
            )
            assert await process.wait() == 0
            await _received(listeners, count * len(encode_command("message", "c", TEXT)))
            return count / (time.monotonic() - began_s), 1e6 * (cpu_s(self.pids) - before_s) / count

    async def idle(self, subscribers):
        """The share of a core."""
        async with self.subscribed(subscribers):
            before_s = cpu_s(self.pids)
            await asyncio.sleep(IDLE_S)
            return (cpu_s(self.pids) - before_s) / IDLE_S


async def _compare(stores, rounds, messages):
    runs = {
        "GET": (messages, 0, CONNECTIONS),
        "PUBLISH to 1": (messages, 1, CONNECTIONS),
        "GET, one client": (messages // 8, 0, 1),
        "PUBLISH to 1, one client": (messages // 8, 1, 1),
        f"PUBLISH to {MANY}": (messages // 16, MANY, CONNECTIONS),
    }
    for servers in stores.values():
        async with connected(servers.port) as client:
            sets = [("SET", f"key:{key:012}", TEXT) for key in range(KEYS)]
            assert set(await client.pipeline(*sets)) == {"OK"}
    measured = defaultdict(list)
    for _ in range(rounds):
        for name, run in runs.items():
            for store, servers in stores.items():
                measured[name, store].append(await servers.run(*run))
    for (name, store), figures in measured.items():
        per_s, used_us = map(median, zip(*figures, strict=True))
        tell(f"{name:25} {store:7} {per_s:8,.0f} a second {used_us:7,.0f} us")
    for store, servers in stores.items():
        none, many = await servers.idle(0), await servers.idle(MANY)
        tell(f"{store} at rest: {none:.1%} of a core, with {MANY} subscribers {many:.1%}")


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--messages", type=int, default=20_000)
    options = parser.parse_args()
    tell(describe_interpreter())
    theirs, *ours = free_ports(4)
    with tempfile.TemporaryDirectory() as name:
        async with (
            redis_server(Path(name, "redis"), theirs, "Ready to accept") as redis,
            LocalCluster(
                Path(name, "nodes"),
                nodes=3,
                base_port=free_base_port(3),
                adjust=lambda config: replace(config, redis_port=ours[int(config.node_id[1]) - 1]),
            ) as cluster,
        ):
            stores = {
                "dynamo": _Servers(ours[0], ours[1:], [one.pid for one in cluster.nodes.values()]),
                "Redis": _Servers(theirs, [theirs], [redis]),
            }
            await _compare(stores, options.rounds, options.messages)


if __name__ == "__main__":
    uvloop.run(main())

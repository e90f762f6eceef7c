"""Measures a job queue beside Redis with one replica, in alternating runs.

    python -m tests.benchmarks.queues [--rounds 3] [--duration-s 3] [--waiting 1000000]

Redis has `appendfsync always`, and its clients do not wait for the replica. This store has three
nodes, over which producers and workers are spread. A job is one RPUSH and one BLPOP of 100 bytes.
"""

import argparse
import asyncio
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from itertools import cycle, islice
from pathlib import Path
from statistics import median
from typing import NamedTuple

import uvloop

from chaos.clusters.local.ports import free_ports
from dynamo.bench.cpu import cpu_s
from dynamo.bench.report import describe_interpreter
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.against_redis import redis_server
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port
from tests.support.redis_client import connected

JOB = b"j" * 100
CLIENTS = 32
IDLE_WAITERS = 1000
PUSHED_AT_ONCE = 1000


class QueueStore(NamedTuple):
    """The Redis ports and the processes of a store."""

    ports: list
    pids: list

    @asynccontextmanager
    async def clients(self, count):
        async with AsyncExitStack() as stack:
            ports = islice(cycle(self.ports), count)
            yield [await stack.enter_async_context(connected(port)) for port in ports]

    async def fill(self, key, count):
        async with self.clients(1) as (client,):
            for length in range(PUSHED_AT_ONCE, count + 1, PUSHED_AT_ONCE):
                reply = await client.ask("RPUSH", key, *[JOB] * PUSHED_AT_ONCE)
                assert reply == length, reply

    async def throughput(self, key, duration_s):
        """Each client pushes a job and takes one, so the queue keeps its length."""

        async def work(client):
            count = 0
            while time.monotonic() < began_s + duration_s:
                assert isinstance(reply := await client.ask("RPUSH", key, JOB), int), reply
                assert (reply := await client.ask("BLPOP", key, 5)) == [key.encode(), JOB], reply
                count += 1
            return count

        async with self.clients(CLIENTS) as clients:
            began_s, before_s = time.monotonic(), cpu_s(self.pids)
            count = sum(await asyncio.gather(*map(work, clients)))
            return {
                f"jobs a second, {key}": count / (time.monotonic() - began_s),
                f"us of CPU for a job, {key}": 1e6 * (cpu_s(self.pids) - before_s) / count,
            }

    async def latency(self, duration_s):
        taken_ms, until_s = [], time.monotonic() + duration_s
        async with self.clients(2) as (producer, worker):
            while time.monotonic() < until_s:
                worker.send(("BLPOP", key := f"rare{len(taken_ms) % 16}", 5))
                await asyncio.sleep(0.02)
                began_s = time.perf_counter()
                producer.send(("RPUSH", key, JOB))
                assert await worker.read() == [key.encode(), JOB]
                taken_ms.append(1000 * (time.perf_counter() - began_s))
                assert await producer.read() == 1
        return {"ms from a push to its waiting worker": median(taken_ms)}

    async def idle(self, waiters, duration_s):
        async with self.clients(waiters) as clients:
            for number, client in enumerate(clients):
                client.send(("BLPOP", f"idle{number}", 0))
            await asyncio.sleep(5)
            before_s = cpu_s(self.pids)
            await asyncio.sleep(duration_s)
            share = (cpu_s(self.pids) - before_s) / duration_s
            return {f"% of a core with {waiters} idle waiters": 100 * share}


async def _compare(stores, options):
    measured, duration_s = defaultdict(lambda: defaultdict(list)), options.duration_s
    lengths = {f"{count} waiting": count for count in (0, PUSHED_AT_ONCE, options.waiting)}

    def note(name, figures):
        for figure, value in figures.items():
            measured[figure][name].append(value)

    for name, store in stores.items():
        for waiters in 0, IDLE_WAITERS:
            note(name, await store.idle(waiters, 3 * duration_s))
        for key, count in lengths.items():
            await store.fill(key, count)
    for _ in range(options.rounds):
        for name, store in stores.items():
            note(name, await store.latency(duration_s))
            for key in lengths:
                note(name, await store.throughput(key, duration_s))
    for figure, each in measured.items():
        tell(f"{figure:42}" + "".join(f"  {name} {median(each[name]):9,.1f}" for name in each))


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--duration-s", type=float, default=3.0)
    parser.add_argument("--waiting", type=int, default=1_000_000)
    options = parser.parse_args()
    tell(describe_interpreter())
    first, second, *ours = free_ports(5)
    ports = dict(zip(("n1", "n2", "n3"), ours, strict=True))
    follows = ("--replicaof", "127.0.0.1", str(first))
    with tempfile.TemporaryDirectory() as name:
        async with (
            redis_server(Path(name, "primary"), first, "Ready to accept") as primary,
            redis_server(Path(name, "replica"), second, "rewrite finished", *follows) as replica,
            LocalCluster(
                Path(name, "nodes"),
                nodes=3,
                base_port=free_base_port(3),
                adjust=lambda config: replace(config, redis_port=ports[config.node_id]),
            ) as cluster,
        ):
            stores = {
                "dynamo": QueueStore(ours, [node.pid for node in cluster.nodes.values()]),
                "Redis": QueueStore([first], [primary, replica]),
            }
            await _compare(stores, options)


if __name__ == "__main__":
    uvloop.run(main())

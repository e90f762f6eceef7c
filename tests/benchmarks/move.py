"""Measures a move of data onto a new node: its time, and what requests take before and during it.

    python -m tests.benchmarks.move [--megabytes 1000] [--value-bytes 10000] [--rate 200]

Three nodes are filled, so that a fourth has to copy the given amount. Meanwhile clients read and
write values of 1 KiB in another bucket at fixed instants, from which their latency counts. The
nodes need more than five times the amount on the disk of the temporary directory.

Each phase tells how much of the CPU was idle, and how much the host of a virtual machine took away
(Linux). Phases in which it took different shares cannot be compared.
"""

import argparse
import asyncio
import gc
import itertools
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random
from statistics import quantiles

from dynamo.bench.interpreter import interpreter
from dynamo.client.client import Client
from dynamo.errors import DynamoError
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import bench, tell
from tests.cluster.harness import eventually, free_base_port

SHARE_OF_FOURTH = 3 / 4
FOREGROUND_KEYS = 1000
MOVE_S_MAX = 3600.0


def _cpu_ticks():
    kinds = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")
    _, *ticks = Path("/proc/stat").read_text().split(maxsplit=len(kinds) + 1)[:-1]
    return Counter(dict(zip(kinds, map(int, ticks), strict=True)))


class Foreground:
    """Reads and writes in equal parts, in an open loop."""

    def __init__(self, client, rate):
        self._bucket = client.bucket("foreground")
        self._rate = rate
        self._rng = Random(1)

    async def during(self, phase, work):
        """Load the cluster until `work` is done, tell the latencies, and return their p99."""
        taken_ms, failures, began_s = [], [], time.monotonic()
        ticks_before = _cpu_ticks()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(work)
            for due_s in itertools.count(began_s, 1 / self._rate):
                # Timers are up to 1 ms late, which is not the cluster's time.
                await asyncio.sleep(due_s - time.monotonic() - 0.001)
                if task.done():
                    break
                group.create_task(self._request(min(due_s, time.monotonic()), taken_ms, failures))
        percent = quantiles(taken_ms, n=100, method="inclusive")
        ticks = _cpu_ticks() - ticks_before
        tell(
            f"{phase}: {time.monotonic() - began_s:.1f} s, {len(taken_ms)} requests,"
            f" {len(failures)} failed; p50 {percent[49]:.1f} ms, p99 {percent[98]:.1f} ms,"
            f" max {max(taken_ms):.1f} ms; CPU idle {ticks['idle'] / ticks.total():.0%},"
            f" stolen {ticks['steal'] / ticks.total():.0%}"
        )
        return percent[98]

    async def _request(self, since_s, taken_ms, failures):
        key = str(self._rng.randrange(FOREGROUND_KEYS))
        try:
            if self._rng.random() < 0.5:
                await self._bucket.get(key)
            else:
                await self._bucket.put(key, self._rng.randbytes(1024))
        except DynamoError as error:
            failures.append(error)
        taken_ms.append(1000 * (time.monotonic() - since_s))


async def _until_moved(client, node):
    """Asks seldom, so that it is no load of its own."""
    async with asyncio.timeout(MOVE_S_MAX):
        while True:
            await asyncio.sleep(0.5)
            placement = await client.placement()
            if node in placement["members"] and not placement["moving"]:
                return


async def _measure(cluster, client, options):
    async def is_equal():
        return (await client.divergence(keys_max=0))["equal"]

    keys = round(options.megabytes * 1e6 / SHARE_OF_FOURTH / options.value_bytes)
    tell(f"{interpreter()}\nwriting {keys} values of {options.value_bytes} bytes")
    await bench(
        cluster.urls, keys=keys, value_bytes=options.value_bytes, w="all", warmup_s=0, duration_s=1
    )
    await eventually(is_equal, within_s=300, what="all replicas are equal")
    gc.freeze()  # a full collection in this process would count as latency
    foreground = Foreground(client, options.rate)
    await foreground.during("warm-up", asyncio.sleep(options.before_s / 2))
    before_ms = await foreground.during("before", asyncio.sleep(options.before_s))
    await foreground.during("n4 starts", cluster.add())
    began_s = time.monotonic()
    during_ms = await foreground.during("moving", _until_moved(client, "n4"))
    took_s = time.monotonic() - began_s
    await foreground.during("old copies are dropped", asyncio.sleep(options.before_s / 2))
    replicas = (await client.placement())["replicas"]
    share = sum("n4" in nodes for nodes in replicas) / len(replicas)
    megabytes = share * keys * options.value_bytes / 1e6
    tell(
        f"{megabytes:.0f} MB in {took_s:.1f} s, {megabytes / took_s:.1f} MB/s;"
        f" p99 is {during_ms / before_ms:.2f} times what it was before"
    )
    await eventually(is_equal, within_s=300, what="n4 holds what the others hold")


async def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--megabytes", type=float, default=1000.0)
    parser.add_argument("--value-bytes", type=int, default=10_000)
    parser.add_argument("--rate", type=float, default=200.0)
    parser.add_argument("--before-s", type=float, default=60.0)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        async with (
            LocalCluster(Path(directory), nodes=3, base_port=free_base_port(4)) as cluster,
            Client(cluster.urls, timeout_s=60) as client,
        ):
            await _measure(cluster, client, options)


if __name__ == "__main__":
    asyncio.run(main())

"""The CPU time of all nodes for a key in a bulk request, against a request of its own.

    python -m tests.benchmarks.bulk [--per-request 256] [--value-bytes 100] [--duration-s 4]

Three nodes get single requests from `dynamo bench` and bulk requests in turns, for the same keys.
"""

import argparse
import asyncio
import itertools
import statistics
import tempfile
import time
from pathlib import Path
from random import Random

from dynamo.bench.cpu import cpu_s
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import bench, tell
from tests.support.processes import free_base_port

KEYS = 10_000
REQUESTS_AT_ONCE = 3


async def bulk_us(cluster, request, keys, options):
    """The CPU time for each key of requests that go round the keys."""
    pids, done, rounds = [node.pid for node in cluster.nodes.values()], 0, itertools.cycle(keys)
    until_s, before_s = time.monotonic() + options.duration_s, cpu_s(pids)

    async def work():
        nonlocal done
        while time.monotonic() < until_s:
            await request([*itertools.islice(rounds, options.per_request)])
            done += options.per_request

    await asyncio.gather(*(work() for _ in range(REQUESTS_AT_ONCE)))
    await asyncio.sleep(0.5)  # for the replicas that the quorums did not wait for
    return 1e6 * (cpu_s(pids) - before_s) / done


async def compare(cluster, client, options):
    bucket, value = client.bucket("bench"), Random(1).randbytes(options.value_bytes)
    load = {"keys": KEYS, "value_bytes": options.value_bytes, "warmup_s": 0.5}
    await bench(cluster.urls, duration_s=0.5, **load)
    keys = sorted([key async for key in bucket.list_keys()])
    requests = {
        "PUT": (0, lambda some: bucket.put_many(dict.fromkeys(some, value))),
        "GET": (1, bucket.get_many),
    }
    for name, (reads, request) in requests.items():
        ratios = []
        for _ in range(options.rounds):
            how = {"duration_s": options.duration_s, "read_fraction": reads, **load}
            single = (await bench(cluster.urls, "--no-preload", **how))["cpu"]["nodes_us"]
            bulk = await bulk_us(cluster, request, keys, options)
            ratios.append(bulk / single)
            tell(f"{name}: alone {single:.0f} us, in bulk {bulk:.0f} us: {ratios[-1]:.2f}")
        tell(f"{name}, median: {statistics.median(ratios):.2f}")


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--per-request", type=int, default=256)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--duration-s", type=float, default=4.0)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cluster = LocalCluster(Path(directory) / "data", nodes=3, base_port=free_base_port(3))
        async with cluster, Client(cluster.urls, timeout_s=120) as client:
            await compare(cluster, client, options)


if __name__ == "__main__":
    asyncio.run(main())

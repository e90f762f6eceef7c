"""The CPU time of a PUT with a TTL, against a plain PUT.

    python -m tests.benchmarks.ttl [--duration-s 8] [--rate 300] [--rounds 3]

Two clusters of three nodes get the same load at the same time, so both see the same machine. They
take turns in having the TTL.
"""

import argparse
import asyncio
import statistics
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import bench, tell
from tests.support.processes import free_base_port


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--duration-s", type=float, default=8.0)
    parser.add_argument("--rate", type=float, default=300.0)
    parser.add_argument("--rounds", type=int, default=3)
    options = vars(parser.parse_args())
    rounds, ratios, urls = options.pop("rounds"), [], []

    async def cpu_us(nodes: list[str], bucket: str) -> float:
        how = {"bucket": bucket, "keys": 1000, "read_fraction": 0}
        return (await bench(nodes, "--no-preload", **how, **options))["cpu"]["nodes_us"]

    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name in "ab":
            cluster = LocalCluster(directory / name, nodes=3, base_port=free_base_port(3))
            urls.append((await stack.enter_async_context(cluster)).urls)
            async with Client(cluster.urls) as client:
                await client.bucket("timed").set_properties({"ttl_s": 3600, "ttl_jitter": 0.1})
        for _ in range(rounds):
            plain, timed = await asyncio.gather(cpu_us(urls[0], "plain"), cpu_us(urls[1], "timed"))
            tell(f"plain {plain:.0f} us, with a TTL {timed:.0f} us: {timed / plain:.2f}")
            ratios.append(timed / plain)
            urls.reverse()
    tell(f"median: {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    asyncio.run(main())

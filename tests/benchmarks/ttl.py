"""The CPU time of a PUT with a TTL, against a plain PUT on the same three nodes.

python -m tests.benchmarks.ttl [--duration-s 5] [--rate 400] [--rounds 3]
"""

import argparse
import asyncio
import statistics
import tempfile
from pathlib import Path

from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import bench, tell
from tests.cluster.harness import free_base_port


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--duration-s", type=float, default=5.0)
    parser.add_argument("--rate", type=float, default=400.0)
    parser.add_argument("--rounds", type=int, default=3)
    options = vars(parser.parse_args())
    rounds, ratios = options.pop("rounds"), []
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory) / "data"
        async with LocalCluster(data, nodes=3, base_port=free_base_port(3)) as cluster:

            async def cpu_us(bucket: str) -> float:
                how = {"bucket": bucket, "keys": 1000, "read_fraction": 0, "warmup_s": 1}
                result = await bench(cluster.urls[:1], "--no-preload", **how, **options)
                return result["cpu"]["nodes_us"]

            async with Client(cluster.urls[:1]) as client:
                await client.bucket("timed").set_properties({"ttl_s": 3600, "ttl_jitter": 0.1})
            for number in range(rounds):
                order = ("plain", "timed") if number % 2 else ("timed", "plain")
                used = {bucket: await cpu_us(bucket) for bucket in order}
                ratios.append(used["timed"] / used["plain"])
                tell(f"plain {used['plain']:.0f} us, with a TTL {used['timed']:.0f} us")
    tell(f"median of the ratios: {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    asyncio.run(main())

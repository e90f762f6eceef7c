"""The time and the peak memory of `dynamo import` and `dynamo export`, against single PUTs.

    python -m tests.benchmarks.import_export [--keys 1000000] [--value-bytes 100]

Three empty nodes are filled from a JSON Lines file. Just before and after that, `dynamo bench`
sends single PUTs of new keys on 32 connections. Memory is measured as in `dump.py`.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from pathlib import Path
from random import Random

from dynamo.bench.cpu import cpu_s
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.dump import measure
from tests.benchmarks.figures import bench, tell
from tests.support.processes import free_base_port


async def single_puts(cluster, value_bytes):
    """Their number in a second, and the CPU time of the nodes for each."""
    load = {"keys": 10_000_000, "value_bytes": value_bytes, "read_fraction": 0, "duration_s": 5}
    result = await bench(cluster.urls[:1], "--no-preload", seed=time.time_ns(), **load)
    return result["ok_per_s"], result["cpu"]["nodes_us"]


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    options, rng = parser.parse_args(), Random(1)
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "keys.jsonl"
        with path.open("w") as file:
            for number in range(options.keys):
                value = rng.randbytes(options.value_bytes).hex()[: options.value_bytes]
                file.write(f'{{"key":"k{number}","value":"{value}"}}\n')
        cluster = LocalCluster(path.with_name("data"), nodes=3, base_port=free_base_port(3))
        async with cluster:
            pids = [node.pid for node in cluster.nodes.values()]
            before = await single_puts(cluster, options.value_bytes)
            began_s, began_cpu_s = time.monotonic(), cpu_s(pids)
            await measure(cluster, "import", "b", path)
            per_s = options.keys / (time.monotonic() - began_s)
            nodes_us = 1e6 * (cpu_s(pids) - began_cpu_s) / options.keys
            after = await single_puts(cluster, options.value_bytes)
            single_per_s, single_us = map(statistics.mean, zip(before, after, strict=True))
            tell(
                f"{per_s:.0f} keys/s against {single_per_s:.0f} single PUTs:"
                f" {per_s / single_per_s:.1f} times; CPU of the nodes {nodes_us:.0f} us against"
                f" {single_us:.0f} us"
            )
            await measure(cluster, "export", "b", path, "--overwrite")


if __name__ == "__main__":
    asyncio.run(main())

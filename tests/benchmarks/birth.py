"""Measures how long a new local cluster takes until all its nodes are members and serve.

python -m tests.benchmarks.birth [--nodes 30]
"""

import argparse
import asyncio
import tempfile
import time
from pathlib import Path

from dynamo.bench.cpu import cpu_s, rss_bytes
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port


async def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--nodes", type=int, default=30)
    nodes = parser.parse_args().nodes
    with tempfile.TemporaryDirectory() as directory:
        began_s = time.monotonic()
        async with LocalCluster(
            Path(directory), nodes=nodes, base_port=free_base_port(nodes)
        ) as cluster:
            for node in cluster.nodes.values():
                async with Client([node.url]) as client:
                    await client.bucket("b").put(node.node_id, b"v", pw="all")
            pids = [node.pid for node in cluster.nodes.values()]
            tell(
                f"{nodes} members have each taken a write after {time.monotonic() - began_s:.1f} s;"
                f" together {cpu_s(pids):.1f} s of CPU, {sum(map(rss_bytes, pids)) / 1e6:.0f} MB"
            )


if __name__ == "__main__":
    asyncio.run(main())

"""The CPU time of an increment and of an add to a large set, against a plain PUT on the same nodes.

python -m tests.benchmarks.datatypes [--requests 3000] [--rounds 3]
"""

import argparse
import asyncio
import json
import statistics
import tempfile
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.support.http_client import connected
from tests.support.processes import free_base_port

CONNECTIONS_PER_NODE = 8
MEMBERS = 1000
JSON = {"Content-Type": "application/json"}

LOADS = {
    "PUT of 1 KiB": ("PUT", "/buckets/b/keys", 1000, make_incompressible_text(1024).encode()),
    "increment": ("POST", "/types/counter/buckets/b/datatypes", 1000, b"1"),
    "add to a set of 1,000": ("POST", "/types/set/buckets/b/datatypes", 100, b'{"add":"member-7"}'),
}
"""Method, path, number of keys, body. The member is there already, so that the sets do not grow."""


def cpu_us(cluster):
    """Of all threads of all nodes."""
    threads = [Path(f"/proc/{node.pid}/task").iterdir() for node in cluster.nodes.values()]
    return (
        sum(int((one / "schedstat").read_text().split()[0]) for some in threads for one in some)
        / 1000
    )


async def send(connections, requests, method, path, keys, body):
    numbers = count()

    async def client(connection):
        while (number := next(numbers)) < requests:
            response = await connection.ask(method, f"{path}/k{number % keys}", JSON, body)
            assert response.status == 204, response

    await asyncio.gather(*map(client, connections))


async def measure(cluster, connections, requests, rounds):
    async with Client(cluster.urls[:1]) as client:
        for datatype in ("counter", "set"):
            await client.create_bucket_type(datatype, {"datatype": datatype})
            await client.activate_bucket_type(datatype)
    members = json.dumps({"add_all": [f"member-{number}" for number in range(MEMBERS)]}).encode()
    for method, path, keys, body in LOADS.values():
        await send(connections, keys, method, path, keys, members if b"member" in body else body)
    used = {name: [] for name in LOADS}
    for _ in range(rounds):
        for name, load in LOADS.items():
            before_us = cpu_us(cluster)
            await send(connections, requests, *load)
            used[name].append((cpu_us(cluster) - before_us) / requests)
    plain, *_ = used.values()
    for name, some in used.items():
        ratio = statistics.median(one / other for one, other in zip(some, plain, strict=True))
        tell(f"{name}: {', '.join(f'{one:.0f}' for one in some)} us; median ratio {ratio:.2f}")


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--requests", type=int, default=3000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    async with AsyncExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "data"
        cluster = LocalCluster(data, nodes=3, base_port=free_base_port(3))
        await stack.enter_async_context(cluster)
        connections = [
            await stack.enter_async_context(connected(SimpleNamespace(port=urlsplit(url).port)))
            for url in cluster.urls * CONNECTIONS_PER_NODE
        ]
        await measure(cluster, connections, options.requests, options.rounds)


if __name__ == "__main__":
    asyncio.run(main())

"""Checks that nodes with limited memory survive many concurrent requests for large values.

    python -m tests.benchmarks.large_values [--nodes 5] [--clients 100] [--value-mb 20]
        [--tls] [--cgroup DIRECTORY]

Each client owns one key, and all clients send their requests at once. They write their keys, read
them after every node has restarted, and overwrite them while one node is down. Once that node has
received its hints, they read again, mix all three methods, and delete the keys. A client retries
after a 503, so every write is eventually acknowledged, and every read is compared with it.

Prints the statuses and the largest heap of each phase, and finally the heaps of the idle nodes.
Exits with 1 if a node dies or a read is wrong. `--tls` enables TLS and logins, as `dynamo prepare`
does. With `--cgroup`, each node is limited to 1 GiB, including its page cache. The directory is the
writable memory control group (version 1) in which this command runs. The defaults need about 20 GB
of disk space.
"""

import argparse
import asyncio
import base64
import random
import ssl
import statistics
import tempfile
import time
import zlib
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp

from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import memory_mb, tell
from tests.benchmarks.memory_limits import memory_limit
from tests.support.processes import eventually, free_base_port

MEMORY_BYTES_MAX = 2**30
CHUNK_BYTES = 2**18
PHASE_S_MAX = 1200
IDLE_S = 15
METHODS = ("PUT", "GET", "DELETE")


class KeyOwner:
    """A client that remembers the last acknowledged write of its key."""

    def __init__(self, http, number, filler):
        self._http = http
        self._path = f"/buckets/large/keys/k{number}"
        self._filler = memoryview(filler)
        self._random = random.Random(number)
        self._checksum = None  # of the acknowledged value; None if the key is deleted

    async def send(self, method, urls, statuses):
        attempt = {"PUT": self._put, "GET": self._get, "DELETE": self._delete}[method]
        status = 503
        while status == 503:
            status = await attempt(self._random.choice(urls) + self._path)
            statuses[f"{method} {status}"] += 1
            await asyncio.sleep(self._random.random())
        assert status in (200, 204, 404), f"{method} {self._path} returned {status}"

    async def _put(self, url):
        prefix = self._random.randbytes(8)

        async def chunks():
            yield prefix
            for start in range(0, len(self._filler), CHUNK_BYTES):
                yield self._filler[start : start + CHUNK_BYTES]

        headers = {"Content-Length": str(len(prefix) + len(self._filler))}
        async with self._http.put(url, data=chunks(), headers=headers) as response:
            if response.status == 204:
                self._checksum = zlib.crc32(self._filler, zlib.crc32(prefix))
            return response.status

    async def _get(self, url):
        async with self._http.get(url) as response:
            checksum = 0
            async for chunk in response.content.iter_any():
                checksum = zlib.crc32(chunk, checksum)
        if response.status == 200:
            assert checksum == self._checksum, f"{url} returned an old or deleted value"
        if response.status == 404:
            assert self._checksum is None, f"{url} lost an acknowledged write"
        return response.status

    async def _delete(self, url):
        async with self._http.delete(url) as response:
            if response.status in (204, 404):
                self._checksum = None
            return response.status


@asynccontextmanager
async def phase(name, nodes):
    """Watch the nodes, and print the phase's result. Yields a counter for the statuses."""
    statuses = Counter()
    heap_mb = 0
    began_s = time.monotonic()

    async def watch():
        nonlocal heap_mb
        while True:
            for node in nodes:
                assert node.pid, f"{node.node_id} died during the phase {name!r}"
                heap_mb = max(heap_mb, memory_mb(node.pid).get("Anon", 0))
            await asyncio.sleep(0.05)

    async with asyncio.timeout(PHASE_S_MAX), asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(watch())
        yield statuses
        watching.cancel()
    tell(f"{name}: {time.monotonic() - began_s:.0f} s, heap {heap_mb:.0f} MB, {dict(statuses)}")


async def send_together(name, nodes, owners, *methods):
    urls = [node.url for node in nodes]
    async with phase(name, nodes) as statuses, asyncio.TaskGroup() as tasks:
        for number, owner in enumerate(owners):
            tasks.create_task(owner.send(methods[number % len(methods)], urls, statuses))


async def restart(cluster, nodes, cgroup):
    for node in nodes:
        await node.kill()
        with memory_limit(cgroup, node, MEMORY_BYTES_MAX):
            await node.start()
        await node.wait_until_ready()
    await cluster.wait_until_connected()


async def count_hints(nodes):
    count = 0
    for node in nodes:
        async with node.client(60) as client:
            count += (await client.stats())["hints_held"]
    return count


async def measure(cluster, owners, cgroup):
    nodes = list(cluster.nodes.values())
    *survivors, absent = nodes

    async def has_no_hints():
        return await count_hints(nodes) == 0

    await restart(cluster, nodes, cgroup)
    await send_together("write", nodes, owners, "PUT")
    await restart(cluster, nodes, cgroup)
    await send_together("read after a restart", nodes, owners, "GET")
    await absent.kill()
    await send_together("overwrite with a node down", survivors, owners, "PUT")
    hints = await count_hints(survivors)
    assert hints, "no node stored a hint"
    await restart(cluster, [absent], cgroup)
    async with phase(f"hand off {hints} hints", nodes):
        await eventually(has_no_hints, within_s=PHASE_S_MAX, what="all hints are delivered")
    await send_together("read", nodes, owners, "GET")
    await send_together("mix", nodes, owners, *METHODS)
    await send_together("read", nodes, owners, "GET")
    await send_together("delete", nodes, owners, "DELETE")
    await send_together("read deleted keys", nodes, owners, "GET")
    await asyncio.sleep(IDLE_S)
    heaps_mb = [round(memory_mb(node.pid)["Anon"]) for node in nodes]
    tell(f"idle: mean heap {statistics.mean(heaps_mb):.0f} MB, {heaps_mb}")


def open_session(cluster):
    if not cluster.is_secure:
        return aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0, force_close=True))
    context = ssl.create_default_context(cafile=cluster.credentials["ca_file"])
    login = base64.b64encode(cluster.credentials["login_file"].read_bytes().strip()).decode()
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, force_close=True, ssl=context),
        headers={"Authorization": f"Basic {login}"},
    )


async def run(directory, options):
    filler = random.Random(0).randbytes(options.value_mb * 10**6)
    base_port = free_base_port(options.nodes)
    async with (
        LocalCluster(
            directory, nodes=options.nodes, base_port=base_port, secure=options.tls
        ) as cluster,
        open_session(cluster) as http,
    ):
        owners = [KeyOwner(http, number, filler) for number in range(options.clients)]
        await measure(cluster, owners, options.cgroup)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--clients", type=int, default=100)
    parser.add_argument("--value-mb", type=int, default=20)
    parser.add_argument("--tls", action="store_true", help="enable TLS and logins")
    parser.add_argument("--cgroup", type=Path, help="limit the memory of nodes below this group")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(Path(directory), options))


if __name__ == "__main__":
    main()

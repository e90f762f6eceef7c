"""Measures how long reads of data that is not in the system's cache keep a node from answering.

    python -m tests.benchmarks.cold [--megabytes 40] [--keys 20000] [--rounds 5] [--read-ms 1]

Three real nodes, on Linux. Before each measurement they are stopped, their stores are dropped from
the cache, and they are started again. `/ping` is asked of each node all the time, and the longest
wait for it is the stall. The directory for temporary files must be on a disk (`TMPDIR`).

With `--read-ms`, each page read takes so long (`slow_disk.py`). The last lines compare the latency
of cached keys alone, beside other cached reads, and beside as many cold reads.
"""

import argparse
import asyncio
import os
import random
import re
import statistics
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from itertools import islice
from pathlib import Path

from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import percentile, tell
from tests.benchmarks.slow_disk import delayed_reads
from tests.support.processes import free_base_port

NODES = 3
CLIENTS = 32
CACHED_KEYS = 200
OTHER_READS_PER_S = 200
TURN_S = 1.0


async def ask(connection, method, path, body=b""):
    """Bodies are dropped piece by piece, so that this process does not delay its own pings."""
    reader, writer = connection
    typed = "Content-Type: application/octet-stream\r\n"
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{typed}Content-Length: {len(body)}"
    writer.writelines([head.encode(), b"\r\n\r\n", body])
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 20"), head
    length = re.search(rb"Content-Length: (\d+)", head)
    left = int(length[1]) if length else 0
    if b"chunked" in head:
        while size := int(await reader.readline(), 16):
            await reader.readexactly(size + 2)
        await reader.readline()
    while left:
        left -= len(await reader.readexactly(min(left, 2**18)))


async def ask_all(port, requests):
    """Send the requests over several connections."""
    waiting = iter(requests)

    async def client():
        connection = await asyncio.open_connection("127.0.0.1", port)
        for request in waiting:
            await ask(connection, *request)
        connection[1].close()

    await asyncio.gather(*(client() for _ in range(min(CLIENTS, len(requests)))))


async def timed(ports, requests):
    """How long the requests to the first node took, and the longest stall of any node, in ms."""
    connections = [await asyncio.open_connection("127.0.0.1", port) for port in ports]
    for connection in connections:
        await ask(connection, "GET", "/ping")
    began_s, work = time.perf_counter(), asyncio.create_task(ask_all(ports[0], requests))

    async def ping(connection):
        stall_s = 0.0
        while not work.done():
            sent_s = time.perf_counter()
            await ask(connection, "GET", "/ping")
            stall_s = max(stall_s, time.perf_counter() - sent_s)
            await asyncio.sleep(0.001)
        connection[1].close()
        return stall_s

    pings = asyncio.gather(*map(ping, connections))
    await work
    return 1000 * (time.perf_counter() - began_s), 1000 * max(await pings)


async def latencies_ms(port, cached, others):
    """Of one client that reads cached keys, while others read `others` at a steady rate."""
    connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(CLIENTS)]
    own, found, began_s = connections.pop(), [], time.perf_counter()

    async def other(at):
        for number in range(at, len(others), len(connections)):
            await asyncio.sleep(began_s + number / OTHER_READS_PER_S - time.perf_counter())
            await ask(connections[at], "GET", others[number])

    work = asyncio.gather(*map(other, range(len(connections))))
    while (sent_s := time.perf_counter()) < began_s + TURN_S:
        await ask(own, "GET", cached[len(found) % len(cached)])
        found.append(1000 * (time.perf_counter() - sent_s))
        await asyncio.sleep(0.001)
    await work
    for _, writer in (own, *connections):
        writer.close()
    return found


async def compare_cached(ports, paths, turns):
    """The three loads take turns, so that all meet the same noise of the machine."""
    cached, cold, count = paths[:CACHED_KEYS], iter(paths[CACHED_KEYS:]), OTHER_READS_PER_S
    for port in ports:
        await ask_all(port, [("GET", path) for path in cached])
    found = {"alone": [], "beside cached reads": [], "beside cold reads": []}
    for _ in range(turns):
        loads = [], cached[:count], [*islice(cold, count)]
        for latencies, others in zip(found.values(), loads, strict=True):
            latencies += await latencies_ms(ports[0], cached, others)
    for name, latencies in found.items():
        figures = ", ".join(f"p{at} {percentile(latencies, at):.2f} ms" for at in (50, 90, 99))
        tell(f"{len(latencies):,} cached GETs {name}: {figures}")


async def restart_cold(cluster, directory, slow_files, read_ms):
    nodes = cluster.nodes.values()
    await asyncio.gather(*(node.stop() for node in nodes))
    slow_files.close()
    for store in directory.rglob("data.mdb"):
        with store.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            if read_ms:  # the real disk must add no latency of its own
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_SEQUENTIAL)
                while file.read(2**20):
                    pass
                slow_files.enter_context(delayed_reads(store, read_ms / 1000))
    await asyncio.gather(*(node.start() for node in nodes))
    await asyncio.gather(*(node.wait_until_ready() for node in nodes))
    await cluster.wait_until_settled()
    await asyncio.sleep(2)  # for the hash trees to load


async def measure(directory, port, asked, slow_files):
    ports, rng = range(port, port + NODES), random.Random(1)
    large, value = "/buckets/large/keys/k", rng.randbytes(asked.megabytes * 10**6)
    small = [f"/buckets/small/keys/{number}" for number in range(asked.keys)]
    cases = {
        f"GET of {asked.megabytes} MB": [("GET", large)],
        "1,000 GETs of 1 KiB": [("GET", path) for path in rng.sample(small, 1000)],
        "1,000 PUTs of 1 KiB": [("PUT", path, value[:1024]) for path in rng.sample(small, 1000)],
        f"list of {asked.keys:,} keys": [("GET", "/buckets/small/keys?keys=stream")],
        f"overwrite of {asked.megabytes} MB by 1 byte": [("PUT", large, b"x")],
    }
    async with LocalCluster(directory, nodes=NODES, base_port=port) as cluster:
        restart = partial(restart_cold, cluster, directory, slow_files, asked.read_ms)
        await ask_all(port, [("PUT", path, value[:1024]) for path in small])
        store_large = ("PUT", f"{large}?w=3", value)
        await ask_all(port, [store_large])
        for name, requests in cases.items() if asked.rounds else ():
            found = []
            for _ in range(asked.rounds):
                if found and requests[0][:2] == ("PUT", large):
                    await ask_all(port, [store_large])
                await restart()
                took_ms, stall_ms = await timed(ports, requests)
                found.append((took_ms, stall_ms, stall_ms / took_ms))
            took_ms, stall_ms, share = map(statistics.median, zip(*found, strict=True))
            tell(f"{name}: {took_ms:.0f} ms, longest stall {stall_ms:.0f} ms, {share:.2f} of it")
        await restart()
        await compare_cached(ports, rng.sample(small, len(small)), asked.turns)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--megabytes", type=int, default=40)
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--turns", type=int, default=10, help="of each load beside cached keys")
    parser.add_argument("--read-ms", type=float, default=0)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as slow_files:
        asyncio.run(measure(Path(directory) / "cluster", free_base_port(NODES), asked, slow_files))


if __name__ == "__main__":
    main()

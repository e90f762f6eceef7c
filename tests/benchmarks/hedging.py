"""Measures what a paused or slow replica costs the clients that read.

    python -m tests.benchmarks.hedging [--rounds 6] [--connections 8]

Three real nodes, R=2, all reads through n1. Each round has three phases of a second: quiet; n2 or
n3 paused; the same node running for only 5 ms in 50. A second is too short for the failure
detector, so only hedging helps. Prints the latencies of each phase; the longest shows the reads
that met the pause. No test: on a machine that is busy otherwise the figures are worthless.
"""

import argparse
import asyncio
import re
import sys
import tempfile
import time
from pathlib import Path

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.local.cluster import LocalCluster
from tests.support.processes import free_base_port

PHASE_S = 1.0
TARGET = b" /buckets/b/keys/k HTTP/1.1\r\nHost: localhost\r\n"
PUT = (
    b"PUT"
    + TARGET
    + b"Content-Type: text/plain\r\nContent-Length: 1024\r\n\r\n"
    + make_incompressible_text(1024).encode()
)
GET = b"GET" + TARGET + b"\r\n"


async def quiet(node):
    await asyncio.sleep(PHASE_S)


async def paused(node, for_s=PHASE_S):
    node.pause()
    try:
        await asyncio.sleep(for_s)
    finally:
        node.resume()


async def slow(node):
    for _ in range(round(PHASE_S / 0.05)):
        await paused(node, 0.045)
        await asyncio.sleep(0.005)


async def ask(connection, request):
    reader, writer = connection
    writer.write(request)
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 20"), head
    if length := re.search(rb"Content-Length: (\d+)", head):
        await reader.readexactly(int(length[1]))


async def read_during(phase, connections):
    """The latencies in milliseconds."""
    lasting, took_ms = asyncio.create_task(phase), []

    async def read(connection):
        while not lasting.done():
            began_s = time.perf_counter()
            await ask(connection, GET)
            took_ms.append(1000 * (time.perf_counter() - began_s))

    await asyncio.gather(lasting, *map(read, connections))
    return took_ms


async def measure(directory, port, rounds, clients):
    took_ms = {quiet: [], paused: [], slow: []}
    async with LocalCluster(directory, nodes=3, base_port=port) as cluster:
        connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(clients)]
        await ask(connections[0], PUT)
        await read_during(quiet(None), connections)
        for number in range(rounds):
            for phase, found in took_ms.items():
                found += await read_during(phase(cluster.nodes[f"n{2 + number % 2}"]), connections)
        for _, writer in connections:
            writer.close()
    for phase, found in took_ms.items():
        found.sort()
        shown = [f"p{p} {found[int(p / 100 * (len(found) - 1))]:.2f}" for p in (50, 99, 99.9, 100)]
        sys.stdout.write(f"{phase.__name__:7}{len(found):8} reads  {'  '.join(shown)} ms\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--connections", type=int, default=8)
    parser.add_argument("--base-port", type=int)
    asked = parser.parse_args()
    port = asked.base_port or free_base_port(3)
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(Path(directory) / "cluster", port, asked.rounds, asked.connections))


if __name__ == "__main__":
    main()

"""Measures whether forgetting deleted keys keeps pace with deletes.

    python -m tests.benchmarks.tombstone [--rate 2000] [--duration-s 600] [--unwritten | --ttl-s 20]

Real nodes on this machine; keys are written and deleted at a steady rate, each once. Prints every
ten seconds how many deletes were answered, how many tombstones the nodes hold and have forgotten,
and what disk and memory they take; then the same until no tombstone is left. A tombstone takes a
minute and a half at least, and from then on what is held, disk and memory should stay level.

With `--unwritten` the keys never had a value: the same tombstones for half the work, where the
machine is too slow for the rate. With `--ttl-s` values of 1 KiB expire instead of being deleted,
and the keys that wait are counted as tombstones.
"""

import argparse
import asyncio
import itertools
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.support.processes import free_base_port

CONNECTIONS = 64
SAMPLE_S = 10.0
FORGOTTEN_S_MAX = 600.0

BODY = b"x" * 100
EXPIRING = make_incompressible_text(1024).encode()


class Deletes:
    """Keys that are written and deleted, each at its instant.

    Attributes:
        outcomes: how many deletes ended how, by status; 0 without an answer.
    """

    def __init__(self, rate: float, duration_s: float, context: str, ttl_s: float) -> None:
        """Nothing is deleted yet; keys are not written first where a context is given."""
        self.outcomes: Counter[int] = Counter()
        self._began_s = time.monotonic()
        self._numbers = iter(range(int(rate * duration_s)))
        self._rate = rate
        self._ttl_s = ttl_s
        self._context = f"X-Riak-Vclock: {context}\r\n" if context else ""

    async def run(self, ports: Iterator[int]) -> None:
        """Delete until all keys are done, on some connections."""
        async with asyncio.TaskGroup() as group:
            for _ in range(CONNECTIONS):
                group.create_task(self._connection(next(ports)))

    async def _connection(self, port: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        for number in self._numbers:
            await asyncio.sleep(self._began_s + number / self._rate - time.monotonic())
            query, body = (f"?ttl_s={self._ttl_s}", EXPIRING) if self._ttl_s else ("", BODY)
            path = f"/buckets/deleted/keys/{number}{query} HTTP/1.1\r\nHost: localhost\r\n"
            try:
                if not self._context:
                    head = f"PUT {path}Content-Type: text/plain\r\nContent-Length: {len(body)}"
                    writer.write(f"{head}\r\n\r\n".encode() + body)
                    status = await _status(reader)
                if not self._ttl_s:
                    writer.write(f"DELETE {path}{self._context}\r\n".encode())
                    status = await _status(reader)
                self.outcomes[status] += 1
            except (OSError, EOFError):
                self.outcomes[0] += 1
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.close()


async def _status(reader: asyncio.StreamReader) -> int:
    """The status of the next answer, whose body is read and left."""
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    if length := re.search(r"content-length: (\d+)", head, re.IGNORECASE):
        await reader.readexactly(int(length[1]))
    return int(head.split(maxsplit=2)[1])


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--rate", type=float, default=2000.0, help="deletes a second")
    parser.add_argument("--duration-s", type=float, default=600.0)
    parser.add_argument("--nodes", type=int, default=3)
    how = parser.add_mutually_exclusive_group()
    how.add_argument("--ttl-s", type=float, default=0.0, help="let values expire instead")
    how.add_argument("--unwritten", action="store_true", help="delete keys without a value")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        base_port = free_base_port(options.nodes)
        async with LocalCluster(
            Path(directory) / "data", nodes=options.nodes, base_port=base_port
        ) as cluster:
            context = await _context(cluster) if options.unwritten else ""
            deletes = Deletes(options.rate, options.duration_s, context, options.ttl_s)
            ports = itertools.cycle(range(base_port, base_port + options.nodes))
            _tell("      s   deletes    failed  tombstones  forgotten  disk MiB  memory MiB")
            began_s = time.monotonic()
            deleting = asyncio.create_task(deletes.run(ports))
            while not deleting.done():
                await asyncio.wait([deleting], timeout=SAMPLE_S)
                await _sample(cluster, deletes, began_s)
            await deleting
            _tell("no more deletes")
            ended_s = time.monotonic()
            while await _sample(cluster, deletes, began_s):
                assert time.monotonic() - ended_s < FORGOTTEN_S_MAX, "tombstones are left"
                await asyncio.sleep(SAMPLE_S)


async def _context(cluster: LocalCluster) -> str:
    """Any context: with one a delete stores a tombstone, whatever is there."""
    async with Client(cluster.urls) as client:
        bucket = client.bucket("contexts")
        await bucket.put("any", b"x")
        return str((await bucket.get("any")).context)


async def _sample(cluster: LocalCluster, deletes: Deletes, began_s: float) -> int:
    """Print how things are; returns how many tombstones there are."""
    held = forgotten = memory_kib = 0
    for node in cluster.nodes.values():
        async with Client([node.url], timeout_s=30) as client:
            report = await client.tombstones()
            stats = await client.stats()
        held += int(str(report["held"]))
        held += int(str(stats["expiring_keys"]))
        forgotten += int(str(stats["expired_keys_collected_total"]))
        forgotten += int(str(stats["tombstones_collected_total"]))
        memory_kib += _memory_kib(node.pid)
    answered = deletes.outcomes[204]
    _tell(
        f"{time.monotonic() - began_s:7.0f}{answered:10}{deletes.outcomes.total() - answered:10}"
        f"{held:12}{forgotten:11}{_disk_mib(cluster.data_dir):10.0f}{memory_kib / 1024:12.0f}"
    )
    return held


def _memory_kib(pid: int | None) -> int:
    """What a process has for itself, without the pages of its files."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0])


def _disk_mib(directory: Path) -> float:
    files = (path.stat() for path in directory.rglob("*") if path.is_file())
    return sum(file.st_blocks * 512 for file in files) / 2**20


def _tell(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(main())

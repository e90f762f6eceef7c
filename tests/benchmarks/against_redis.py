"""Measures durable writes and reads a second against Redis with one replica, in alternating runs.

    python -m tests.benchmarks.against_redis [--rounds 3] [--duration-s 10]

Needs `redis-server` and `redis-benchmark`. Both stores get the same numbers of keys, bytes and
connections, each connection with one operation at a time, and keep their files on the same disk.

* Redis: a primary and a replica with `appendfsync always`, and no snapshots or rewrites. A write is
  SET and `WAIT 1` in one packet. `redis-benchmark` cannot send this pair, so it only reads.
* This store: three nodes, N=3, R=W=2, loaded by the same clients, and over HTTP by
  `dynamo bench`. Its SET is on two disks without a WAIT.

The CPU time of each load generator is printed too: one that needs a whole core limits its figure.
"""

import argparse
import asyncio
import csv
import resource
import tempfile
import time
from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

import uvloop

from dynamo.bench.cpu import cpu_s
from dynamo.bench.report import describe_interpreter
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import bench, tell
from tests.support.processes import eventually, free_base_port

KEYS = 10_000
VALUE_BYTES = 1024
CONNECTIONS = 32

_KEY = b"key:%012d"  # as redis-benchmark names them
_READS_A_SECOND = 100_000  # about; redis-benchmark takes a count, not a time


class Measured(NamedTuple):
    """Operations a second, and the CPU time for each."""

    per_s: float
    servers_us: float
    generator_us: float

    def __str__(self):
        return (
            f"{self.per_s:9,.0f}/s; CPU each: servers {self.servers_us:4.0f} us,"
            f" generator {self.generator_us:3.0f} us"
        )


def _encoded(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words)


class _Writer(asyncio.Protocol):
    """Sends the next prepared write when the replica has confirmed the last one."""

    def __init__(self, writes, confirmation):
        self._confirmation = confirmation
        self.ended = asyncio.get_running_loop().create_future()
        self._writes = writes
        self._count = 0
        self._received = b""
        self._is_done = False

    def connection_made(self, transport):
        self._transport = transport
        self._next()

    def data_received(self, data):
        self._received += data
        if self._received == self._confirmation:
            self._received = b""
            self._count += 1
            self._next()
        elif not self._confirmation.startswith(self._received):
            self._transport.close()

    def connection_lost(self, error):
        if self._is_done:
            self.ended.set_result(self._count)
        else:
            self.ended.set_exception(ConnectionError(f"Redis answered {self._received!r}"))

    def _next(self):
        write = next(self._writes, None)
        if write is None:
            self._is_done = True
            self._transport.close()
        else:
            self._transport.write(write)


class Redis:
    """Running servers of the Redis protocol. If `waits`, each SET is followed by `WAIT 1`."""

    def __init__(self, port, pids, *, waits=True):
        self._port = port
        self._pids = pids
        self._confirmation = b"+OK\r\n:1\r\n" if waits else b"+OK\r\n"
        value = Random(1).randbytes(VALUE_BYTES)
        wait = _encoded(b"WAIT", b"1", b"10000") if waits else b""
        self._writes = [_encoded(b"SET", _KEY % key, value) + wait for key in range(KEYS)]

    async def preload(self):
        await self._write(iter(self._writes))

    async def writes(self, duration_s):
        def drawn(rng):
            while time.monotonic() - began_s < duration_s:
                yield rng.choice(self._writes)

        began_s, before_s, own_s = time.monotonic(), cpu_s(self._pids), time.process_time()
        count = await self._write(drawn(Random(1)))
        per_s = count / (time.monotonic() - began_s)
        return self._measured(per_s, count, before_s, time.process_time() - own_s)

    async def reads(self, duration_s):
        count = round(duration_s * _READS_A_SECOND)
        before_s, own_s = cpu_s(self._pids), _children_cpu_s()
        options = ("-p", self._port, "-c", CONNECTIONS, "-r", KEYS, "-n", count, "-t", "get")
        process = await asyncio.create_subprocess_exec(
            "redis-benchmark", "--csv", *map(str, options), stdout=asyncio.subprocess.PIPE
        )
        out, _ = await process.communicate()
        [row] = csv.DictReader(out.decode().splitlines())
        return self._measured(float(row["rps"]), count, before_s, _children_cpu_s() - own_s)

    def _measured(self, per_s, count, servers_before_s, generator_s):
        servers_s = cpu_s(self._pids) - servers_before_s
        return Measured(per_s, 1e6 * servers_s / count, 1e6 * generator_s / count)

    async def _write(self, writes):
        dial = asyncio.get_running_loop().create_connection
        made = [
            await dial(lambda: _Writer(writes, self._confirmation), "127.0.0.1", self._port)
            for _ in range(CONNECTIONS)
        ]
        return sum(await asyncio.gather(*(writer.ended for _, writer in made)))


def _children_cpu_s():
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


@asynccontextmanager
async def redis_server(directory, port, ready, *options):
    """Start a Redis server, wait until its log contains `ready`, and yield its PID."""
    log = directory / "log"
    directory.mkdir()
    log.touch()
    process = await asyncio.create_subprocess_exec(
        *("redis-server", "--bind", "127.0.0.1", "--port", str(port)),
        *("--dir", directory, "--logfile", log, "--repl-diskless-sync-delay", "0"),
        *("--appendonly", "yes", "--appendfsync", "always"),
        *("--save", "", "--auto-aof-rewrite-percentage", "0", *options),
    )
    try:
        await eventually(lambda: ready in log.read_text(), within_s=30, what=f"Redis: {ready}")
        yield process.pid
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def over_http(urls, duration_s, *flags, read_fraction=0):
    result = await bench(
        urls,
        *flags,
        connections=CONNECTIONS * len(urls),
        keys=KEYS,
        value_bytes=VALUE_BYTES,
        read_fraction=read_fraction,
        duration_s=duration_s,
        warmup_s=duration_s / 10,
    )
    assert not result["failed"], result["operations"]
    return Measured(result["ok_per_s"], result["cpu"]["nodes_us"], result["cpu"]["load_us"])


async def _compare(redis, ours, urls, rounds, duration_s):
    await ours.preload()
    await redis.preload()
    await over_http(urls, 0.5)
    runs = {
        "Redis SET, WAIT 1": lambda: redis.writes(duration_s),
        "SET through one node": lambda: ours.writes(duration_s),
        "PUT through one node": lambda: over_http(urls[:1], duration_s, "--no-preload"),
        "PUT, 96 connections, three nodes": lambda: over_http(urls, duration_s, "--no-preload"),
        "Redis GET": lambda: redis.reads(duration_s),
        "GET through one node": lambda: ours.reads(duration_s / 10),
        "HTTP GET through one node": lambda: over_http(
            urls[:1], duration_s, "--no-preload", read_fraction=1
        ),
    }
    measured = defaultdict(list)
    for number in range(1, rounds + 1):
        for name, run in runs.items():
            measured[name].append(await run())
            tell(f"round {number}  {name:33}{measured[name][-1]}")
    for name, each in measured.items():
        tell(f"median   {name:33}{Measured(*map(median, zip(*each, strict=True)))}")


async def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--duration-s", type=float, default=10.0)
    options = parser.parse_args()
    tell(describe_interpreter())
    port = free_base_port(6)
    follows = ("--replicaof", "127.0.0.1", str(port))
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        async with (
            redis_server(directory / "primary", port, "Ready to accept") as primary,
            redis_server(directory / "replica", port + 1, "rewrite finished", *follows) as replica,
            LocalCluster(
                directory / "nodes",
                nodes=3,
                base_port=port + 2,
                adjust=lambda config: replace(
                    config, redis_port=(port + 5) * (config.node_id == "n1")
                ),
            ) as cluster,
        ):
            redis = Redis(port, [primary, replica])
            ours = Redis(port + 5, [node.pid for node in cluster.nodes.values()], waits=False)
            await _compare(redis, ours, cluster.urls, options.rounds, options.duration_s)


if __name__ == "__main__":
    uvloop.run(main())

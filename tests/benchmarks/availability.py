"""Measures the benefit and the risk of hedging on five real nodes.

    python -m tests.benchmarks.availability consistent [--rate 200] [--pause-s 6]
    python -m tests.benchmarks.availability stale-reads [--pairs 100000] [--clients 256]

`consistent` pauses one node and sends requests for a consistent bucket to the others at a fixed
rate. It passes if 99% of the requests that overlap the pause succeed within 500 ms of their
scheduled time, and the whole history is linearizable.

`stale-reads` saturates a healthy cluster with clients that write through one node and then read
through another. It passes if no read is stale.

Both exit with status 1 on failure. Run them on an idle machine.
"""

import argparse
import asyncio
import gc
import math
import random
import re
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import closing
from pathlib import Path

import uvloop

from chaos.checkers.linearizability.register import (
    NOTHING,
    RegisterCall,
    RegisterSearch,
    drop_unread_unknown_writes,
)
from dynamo.local.cluster import LocalCluster
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port

NODES, PAUSED_NODE = 5, "n3"
DEADLINE_S, TIMEOUT_S, BEFORE_S, AFTER_S = 0.5, 15, 2, 4
SEARCH_STEPS_MAX = 1_000_000
COUNTERS = (
    "straggler_probes",
    "writes_hedged",
    "reads_rerouted",
    "coordinators_bypassed",
    "hints_stored",
)
CONTENT_LENGTH = re.compile(rb"Content-Length: (\d+)")


class ConnectionPool:
    """A minimal keep-alive HTTP client, which leaves most of the CPU to the nodes."""

    def __init__(self, ports):
        self.ports, self._idle = ports, defaultdict(list)

    async def request(self, node, method, path, body="", headers=""):
        """Return the status and the body. The status is 0 if there was no response."""
        idle, writer = self._idle[node], None
        message = (
            f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n"
            f"{headers}Content-Length: {len(body)}\r\n\r\n{body}"
        )
        try:
            async with asyncio.timeout(TIMEOUT_S):
                if not idle:
                    idle.append(await asyncio.open_connection("127.0.0.1", self.ports[node]))
                reader, writer = idle.pop()
                writer.write(message.encode())
                head = await reader.readuntil(b"\r\n\r\n")
                length = CONTENT_LENGTH.search(head)
                content = await reader.readexactly(int(length[1])) if length else b""
        except (OSError, EOFError):
            if writer:
                writer.close()
            return 0, ""
        if b"Connection: close" in head:
            writer.close()
        else:
            idle.append((reader, writer))
        return int(head[9:12]), content.decode()

    def disconnect(self, node):
        for _, writer in self._idle.pop(node, ()):
            writer.close()

    def close(self):
        for node in list(self._idle):
            self.disconnect(node)


async def measure_consistent(cluster, pool, options):
    rng, nodes = random.Random(1), [node for node in pool.ports if node != PAUSED_NODE]
    histories, samples = defaultdict(list), []

    async def send(number, key, due_s, *, is_write, condition="If-Match"):
        path, began_s = f"/types/consistent/buckets/b/keys/k{key}", time.monotonic()
        node, value = rng.choice(nodes), str(number)
        if is_write:
            status, _ = await pool.request(node, "PUT", path, value, f"{condition}: *\r\n")
        else:
            status, value = await pool.request(node, "GET", path)
        samples.append((due_s, ended_s := time.monotonic(), status))
        if status in (404, 412):  # both claim that the key is missing
            call = RegisterCall(number, node, False, NOTHING, began_s, ended_s)
        elif status in (200, 204, 300):
            call = RegisterCall(number, node, is_write, (value,), began_s, ended_s)
        elif is_write:
            call = RegisterCall(number, node, is_write, (value,), began_s, math.inf)
        else:
            return
        histories[key].append(call)

    async def pause():
        await asyncio.sleep(BEFORE_S)
        cluster.nodes[PAUSED_NODE].pause()
        try:
            await asyncio.sleep(options.pause_s)
        finally:
            cluster.nodes[PAUSED_NODE].resume()

    for key in range(options.keys):
        await send(key, key, 0, is_write=True, condition="If-None-Match")
    start_s = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(pause())
        for turn in range(int(options.rate * (BEFORE_S + options.pause_s + AFTER_S))):
            due_s, key = start_s + turn / options.rate, rng.randrange(options.keys)
            await asyncio.sleep(due_s - time.monotonic())
            tasks.create_task(send(options.keys + turn, key, due_s, is_write=rng.random() < 0.5))
    paused_s, resumed_s = start_s + BEFORE_S, start_s + BEFORE_S + options.pause_s
    report_latency("before", samples, start_s, paused_s)
    on_time = report_latency("paused", samples, paused_s, resumed_s)
    report_latency("resumed", samples, resumed_s, math.inf)
    verdicts = Counter(map(check_linearizability, histories.values()))
    tell(f"keys: {dict(verdicts)}")
    return on_time >= 0.99 and {*verdicts} == {"linearizable"}


def report_latency(phase, samples, from_s, until_s):
    """Summarize the requests that overlap a period. Returns the fraction that succeeded in time."""
    results = sorted(
        (ended_s - due_s, status)
        for due_s, ended_s, status in samples
        if ended_s > from_s and due_s < until_s
    )
    errors = Counter(status for _, status in results if status not in (200, 204))
    on_time = sum(took_s <= DEADLINE_S and status not in errors for took_s, status in results)
    percentiles = "  ".join(
        f"p{rank} {results[math.ceil(rank / 100 * len(results)) - 1][0] * 1000:.0f}"
        for rank in (50, 90, 99, 99.9, 100)
    )
    tell(
        f"{phase:8}{len(results):6} requests, {on_time / len(results):.2%} succeeded in time;"
        f" {percentiles} ms; errors by status: {dict(errors)}"
    )
    return on_time / len(results)


def check_linearizability(calls):
    calls = sorted(drop_unread_unknown_writes(calls), key=lambda call: call.from_s)
    if (result := RegisterSearch(calls, NOTHING).run(SEARCH_STEPS_MAX)) is None:
        return "undecided"
    return "linearizable" if result.complete else "not linearizable"


async def measure_stale_reads(_cluster, pool, options):
    """Each pair has its own key. Failed pairs are replaced, up to as many again as requested."""
    rng, nodes, counts, errors = random.Random(1), [*pool.ports], Counter(), Counter()
    numbers, padding = iter(range(2 * options.pairs)), rng.randbytes(500).hex()

    async def run_client():
        for number in numbers:
            if counts.total() >= options.pairs:
                return
            path, value = f"/buckets/b/keys/k{number}", f"{number} {padding}"
            write_node, read_node = rng.sample(nodes, 2)
            status, _ = await pool.request(write_node, "PUT", path, value)
            if status != 204:
                errors[f"PUT {status}"] += 1
                continue
            status, found = await pool.request(read_node, "GET", path)
            if status in (200, 300, 404):
                counts["fresh" if found == value else "stale"] += 1
            else:
                errors[f"GET {status}"] += 1

    start_s, start_cpu_s = time.monotonic(), time.process_time()
    await asyncio.gather(*(run_client() for _ in range(options.clients)))
    took_s, pairs = time.monotonic() - start_s, counts.total()
    tell(f"{counts['stale']} stale reads in {pairs} pairs; errors: {dict(errors)}")
    cores = (time.process_time() - start_cpu_s) / took_s
    tell(f"{pairs / took_s:.0f} pairs/s; the client used {cores:.2f} cores")
    return pairs >= options.pairs and not counts["stale"]


async def report_counters(pool):
    pages = "\n".join([(await pool.request(node, "GET", "/metrics"))[1] for node in pool.ports])
    for name in COUNTERS:
        values = re.findall(rf"^dynamo_{name}_total\S* (\S+)", pages, re.MULTILINE)
        tell(f"{name}: {sum(map(float, values)):.0f} ({len(values)} nodes reporting)")


async def run(directory, options):
    port = free_base_port(NODES)
    shared = Settings(
        cluster=ClusterConfig(bucket_types={"consistent": {"consistent": True}}),
        node=NodeConfig(node_id="n1", data_dir=directory),
    )
    async with LocalCluster(directory, nodes=NODES, base_port=port, shared=shared) as cluster:
        ports = {node: port + offset for offset, node in enumerate(cluster.nodes)}
        with closing(ConnectionPool(ports)) as pool:
            passed = await options.measure(cluster, pool, options)
            await report_counters(pool)
    return passed


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    commands = parser.add_subparsers(required=True)
    consistent = commands.add_parser("consistent", help="consistent requests with a paused node")
    consistent.add_argument("--rate", type=int, default=200, help="requests per second")
    consistent.add_argument("--pause-s", type=float, default=6)
    consistent.add_argument("--keys", type=int, default=200)
    consistent.set_defaults(measure=measure_consistent)
    stale_reads = commands.add_parser("stale-reads", help="write-then-read pairs at saturation")
    stale_reads.add_argument("--pairs", type=int, default=100_000)
    stale_reads.add_argument("--clients", type=int, default=256)
    stale_reads.set_defaults(measure=measure_stale_reads)
    options = parser.parse_args()
    gc.freeze()
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(0 if uvloop.run(run(Path(directory) / "cluster", options)) else 1)


if __name__ == "__main__":
    main()

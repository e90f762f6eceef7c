"""Measures how long clients wait when one of three machines loses power.

    python -m tests.benchmarks.power_loss [--routes ROUTE ...] [--runs 3]

Twelve Python clients with default settings each send a read or a write every 50 ms, through one of
the HAProxy samples or directly to all nodes. One node then stops, and the packets of its ports
are dropped, so that no connection is reset. Waits include the clients' own retries. Only
`retrying-client` sets `retry_writes`.

Requires HAProxy, nft, ip and unshare, root on Linux, and an otherwise idle machine. The benchmark
runs in a network namespace of its own.
"""

import argparse
import asyncio
import os
import random
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

from dynamo import Client
from dynamo.errors import DynamoError
from dynamo.local.cluster import RPC_PORT_OFFSET
from tests.benchmarks.figures import tell
from tests.benchmarks.machine_cluster import load_balancer, machine_cluster

ROUTES = ("haproxy-tcp", "haproxy-by-key", "client", "retrying-client")
CLIENTS = 12
KEYS = 200
PAUSE_S = 0.05
WARM_UP_S = 3.0
OUTAGE_S = 8.0


class Attempt(NamedTuple):
    is_read: bool
    wait_s: float
    has_failed: bool


@contextmanager
def power_loss(pid, http_port):
    """Silence a node. It is frozen until the end, so that its kernel closes no connection."""
    ports = f"{{ {http_port}, {http_port + RPC_PORT_OFFSET} }}"
    rules = f"type filter hook input priority 0; tcp dport {ports} drop; tcp sport {ports} drop;"
    os.kill(pid, signal.SIGSTOP)
    try:
        subprocess.run(["nft", f"table inet loss {{ chain input {{ {rules} }}; }}"], check=True)
        yield
    finally:
        os.kill(pid, signal.SIGKILL)
        subprocess.run(["nft", "delete table inet loss"], check=True)


async def send_requests(new_client, seed):
    dice = random.Random(seed)
    attempts = []
    until_s = time.monotonic() + WARM_UP_S + OUTAGE_S
    async with new_client() as client:
        bucket = client.bucket("power")
        while (began_s := time.monotonic()) < until_s:
            key = str(dice.randrange(KEYS))
            is_read = dice.random() < 0.5
            has_failed = False
            try:
                await (bucket.get(key) if is_read else bucket.put(key, b"value"))
            except DynamoError:
                has_failed = True
            attempts.append(Attempt(is_read, time.monotonic() - began_s, has_failed))
            await asyncio.sleep(PAUSE_S)
    return attempts


async def attempts_per_client(store, new_client, run):
    clients = asyncio.gather(
        *(send_requests(new_client, f"{run} {index}") for index in range(CLIENTS))
    )
    await asyncio.sleep(WARM_UP_S + random.Random(run).random())
    with power_loss(store.pids[0], store.ports[0]):
        return await clients


def describe(attempts):
    failed = sum(attempt.has_failed for attempt in attempts)
    longest_s = max(attempt.wait_s for attempt in attempts)
    return f"waited up to {longest_s:.1f} s, and {failed} of {len(attempts):,} failed"


def measure(route, run):
    with machine_cluster(1, KEYS) as store, ExitStack() as stack:
        ports = store.ports
        if route.startswith("haproxy"):
            ports = [stack.enter_context(load_balancer(route, store, store.nodes)).port]
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        new_client = partial(Client, urls)
        if route == "retrying-client":
            new_client = partial(Client, urls, retry_writes=True)
        clients = asyncio.run(attempts_per_client(store, new_client, run))
    stalled = sum(any(attempt.wait_s > 1 for attempt in attempts) for attempts in clients)
    reads = [attempt for attempts in clients for attempt in attempts if attempt.is_read]
    writes = [attempt for attempts in clients for attempt in attempts if not attempt.is_read]
    tell(f"{route}: {stalled} of {CLIENTS} clients waited for over 1 s")
    tell(f"  reads {describe(reads)}; writes {describe(writes)}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--routes", nargs="+", choices=ROUTES, default=ROUTES)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.isolated:
        os.execvp("unshare", ["unshare", "--net", *sys.orig_argv, "--isolated"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for route in options.routes:
        for run in range(options.runs):
            measure(route, run)


if __name__ == "__main__":
    main()

"""Measures stale reads and memory use after a partition that has left a large backlog of hints.

    python -m tests.benchmarks.hint_backlog [--hints 1000000] [--command 'OLD_DYNAMO']

Five real nodes are partitioned into two and three, and the smaller side accepts small writes until
it holds the given number of hints. From two seconds after the network has healed, clients read the
newest keys through all nodes, each key once. Their hints are at the end of the backlog.

Exits with status 1 if a read is stale or fails, or if no hint is left after the last read.
"""

import argparse
import asyncio
import json
import shlex
import sys
import tempfile
import time
import warnings
from collections import Counter
from contextlib import closing
from itertools import count
from pathlib import Path

import uvloop

from dynamo import StandInWarning
from dynamo.local.node_process import COMMAND
from tests.benchmarks.availability import ConnectionPool
from tests.benchmarks.figures import percentile, tell
from tests.benchmarks.partition_onset import MINORITY, NODES, Scenario, relayed_cluster

PAGE_KEYS = 5000
DETECTION_S = 8
SETTLE_S = 2
READ_S = 20
READERS_PER_NODE = 4


async def read_statistic(ports, name):
    with closing(ConnectionPool(ports)) as pool:
        replies = [await pool.request(node, "GET", "/stats") for node in NODES]
    return [json.loads(body).get(name) for _, body in replies]


async def build_backlog(relayed, hint_count):
    """Return the acknowledged keys, oldest first. Each key's value is its name."""
    numbers = count()
    keys = []

    async def write_page(node):
        page = [f"k{next(numbers)}" for _ in range(PAGE_KEYS)]
        async with relayed.cluster.nodes[node].client(60) as client:
            await client.bucket("b").put_many({key: key.encode() for key in page})
        keys.extend(page)

    while sum(await read_statistic(relayed.ports, "hints_held")) < hint_count:
        await asyncio.gather(*map(write_page, MINORITY))
    return keys


async def read_newest(ports, keys):
    outcomes = Counter(fresh=0, stale=0, failed=0)
    latencies_s = []
    until_s = time.monotonic() + READ_S

    async def run_reader(node):
        while keys and (began_s := time.monotonic()) < until_s:
            key = keys.pop()
            status, value = await pool.request(node, "GET", f"/buckets/b/keys/{key}")
            latencies_s.append(time.monotonic() - began_s)
            if status not in (200, 404):
                outcomes["failed"] += 1
            elif value == key:
                outcomes["fresh"] += 1
            else:
                outcomes["stale"] += 1
                healed_s = began_s - (until_s - READ_S - SETTLE_S)
                took_ms = 1e3 * latencies_s[-1]
                tell(f"stale read via {node}, {healed_s:.1f} s after healing, in {took_ms:.0f} ms")

    with closing(ConnectionPool(ports)) as pool:
        await asyncio.gather(*map(run_reader, NODES * READERS_PER_NODE))
    p50_ms, p99_ms = (1e3 * percentile(latencies_s, rank) for rank in (50, 99))
    tell(f"reads: {dict(outcomes)}; p50 {p50_ms:.0f} ms, p99 {p99_ms:.0f} ms")
    abandoned = await read_statistic(ports, "hint_waits_failed_total")
    tell(f"waits for hints that each node has given up: {abandoned}")
    return outcomes


async def report_backlog(ports, when):
    hint_count = sum(await read_statistic(ports, "hints_held"))
    memory_mb = [round(size / 1e6) for size in await read_statistic(ports, "memory_own_bytes")]
    tell(f"{when}: {hint_count} hints; memory per node: {memory_mb} MB")
    return hint_count


async def measure(directory, options):
    async with relayed_cluster(directory, options.command) as relayed:
        await relayed.set_fault(Scenario(), is_active=True)
        await asyncio.sleep(DETECTION_S)
        keys = await build_backlog(relayed, options.hints)
        await report_backlog(relayed.ports, "before healing")
        await relayed.set_fault(Scenario(), is_active=False)
        await asyncio.sleep(SETTLE_S)
        outcomes = await read_newest(relayed.ports, keys)
        hints_left = await report_backlog(relayed.ports, "after the reads")
    return hints_left > 0 and outcomes["fresh"] == outcomes.total()


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--hints", type=int, default=1_000_000)
    parser.add_argument("--command", type=shlex.split, default=COMMAND, help="the build to run")
    options = parser.parse_args()
    warnings.simplefilter("ignore", StandInWarning)
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(0 if uvloop.run(measure(Path(directory), options)) else 1)


if __name__ == "__main__":
    main()

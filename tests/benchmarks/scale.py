"""Measures what a million keys cost a cluster, beside one with ten thousand.

    python -m tests.benchmarks.scale [--keys 1000000] [--duration-s 30] [--rounds 3] [--cached]
        [--cgroup DIRECTORY]

Two clusters of three real nodes on this machine, with values of 100 bytes. Prints the time to load
the large one; the CPU of a PUT and a GET in both, measured in turns; the time from start to serving
after a kill and after a stop; the CPU at rest; and the most memory that a node took.

Memory is given twice: what a node has allocated, and the pages of files that it has mapped. Those
are the system's cache of the store, which it takes back when it needs room. With `--cgroup`, each
node of the large cluster is held to 300 MB for both together, as in a container. The directory is
that of the control group (version 1, memory) in which this command runs; it must be writable.

No test: on a machine that is busy otherwise the figures are worthless.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from dynamo.bench.cpu import cpu_s
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import bench, memory_mb, tell
from tests.benchmarks.memory_limits import memory_limit
from tests.support.processes import eventually, free_base_port

FEW_KEYS = 10_000
VALUE_BYTES = 100
MEMORY_BYTES_MAX = 300 * 10**6
REST_WINDOWS = 5  # the last writes may still be on their way from the log to LMDB


async def load(cluster, keys, *flags, **options):
    return await bench(
        cluster.urls[:1], *flags, keys=keys, value_bytes=VALUE_BYTES, warmup_s=0, **options
    )


async def watch_memory(cluster, most_mb):
    while True:
        for node in cluster.nodes.values():
            with suppress(OSError):  # it is being restarted
                now_mb = memory_mb(node.pid)
                for kind, size_mb in (now_mb | {"both": sum(now_mb.values())}).items():
                    most_mb[kind] = max(most_mb[kind], size_mb)
        await asyncio.sleep(0.2)


def read_into_cache(cluster):
    for path in cluster.data_dir.rglob("data.mdb"):
        with path.open("rb") as file:
            while file.read(2**20):
                pass


def pages_read(cluster):
    """How many pages the nodes have read from the disk, because the system's cache lacked them."""
    stats = [Path(f"/proc/{node.pid}/stat").read_text() for node in cluster.nodes.values()]
    return sum(int(stat.rpartition(")")[2].split()[9]) for stat in stats)


async def compare(small, large, options):
    for name, read_fraction in (("GET", 1), ("PUT", 0)):
        ratios = []
        for seed in range(options.rounds):
            same = {"read_fraction": read_fraction, "duration_s": options.duration_s, "seed": seed}
            costs_us = []
            for cluster, keys in ((small, FEW_KEYS), (large, options.keys)):
                if options.cached:
                    read_into_cache(cluster)
                pages = pages_read(cluster)
                result = await load(cluster, keys, "--no-preload", **same)
                costs_us.append(result["cpu"]["nodes_us"])
                tell(
                    f"{name}, {keys} keys: {result['ok_per_s']:.0f}/s, {costs_us[-1]:.0f} us CPU,"
                    f" {pages_read(cluster) - pages} pages read from the disk"
                )
            ratios.append(costs_us[1] / costs_us[0])
        tell(f"{name} costs {statistics.median(ratios):.2f} times what it does with few keys")


async def start(node, after, cgroup):
    began_s = time.monotonic()
    with memory_limit(cgroup, node, MEMORY_BYTES_MAX):
        await node.start()
    await node.wait_until_ready()
    serving_s = time.monotonic() - began_s
    async with Client([node.url]) as client:

        async def has_trees():
            return (await client.stats())["trees_unloaded"] == 0

        await eventually(has_trees, within_s=600, what="the trees are loaded")
    trees_s = time.monotonic() - began_s
    tell(f"start after {after}: serves in {serving_s:.1f} s, has its trees in {trees_s:.1f} s")


async def rest(cluster, duration_s):
    before_s = {node: cpu_s([node.pid]) for node in cluster.nodes.values()}
    await asyncio.sleep(duration_s)
    shares = [(cpu_s([node.pid]) - used_s) / duration_s for node, used_s in before_s.items()]
    tell(f"CPU at rest, of a core: {', '.join(f'{share:.1%}' for share in shares)}")


async def measure(directory, options):
    async with (
        LocalCluster(directory / "small", nodes=3, base_port=free_base_port(3)) as small,
        LocalCluster(directory / "large", nodes=3, base_port=free_base_port(3)) as large,
        asyncio.TaskGroup() as tasks,
    ):
        if options.cgroup:
            for node in large.nodes.values():
                await node.stop()
                await start(node, "a stop, without keys", options.cgroup)
        most_mb = {"Anon": 0, "File": 0, "both": 0}
        watching = tasks.create_task(watch_memory(large, most_mb))
        began_s = time.monotonic()
        await load(large, options.keys, duration_s=0.1)
        tell(f"{options.keys} keys loaded in {time.monotonic() - began_s:.0f} s")
        await load(small, FEW_KEYS, duration_s=0.1)
        await compare(small, large, options)
        *_, node = large.nodes.values()
        await node.kill()  # at once, while its log holds the last writes
        await start(node, "a kill", options.cgroup)
        await node.stop()
        await start(node, "a stop", options.cgroup)
        for _ in range(REST_WINDOWS):
            await rest(large, options.duration_s)
        watching.cancel()
        tell("most MB of a node: {Anon:.0f}, {File:.0f} mapped, {both:.0f} both".format(**most_mb))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--duration-s", type=float, default=30, help="of each load")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cached", action="store_true", help="read the stores before each load")
    parser.add_argument("--cgroup", type=Path, help="limit the memory of nodes below this group")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(Path(directory), options))


if __name__ == "__main__":
    main()

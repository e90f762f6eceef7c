"""Two regions 40 ms apart: filling, latency against a bucket that is not shared, lag, and bytes.

python -m tests.benchmarks.regions [--keys 100000] [--rate 300] [--duration-s 15]
"""

import argparse
import asyncio
import os
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo import Client
from dynamo.local.cluster import LocalCluster
from dynamo.local.regions import DelayProxy
from tests.benchmarks.figures import bench, percentile, tell
from tests.cluster.regions import share, status_of, sync_barrier, two_regions
from tests.support.processes import free_base_port
from tests.support.redis_client import connected

SAMPLED_NODE = """
import signal, sys, traceback
import dynamo.serve
from dynamo.cli import main

samples = open(sys.argv[3] + ".samples", "wb", buffering=0)
def sample(_, frame):
    files = [one.f_code.co_filename for one, _ in traceback.walk_stack(frame)]
    samples.write(b"r" if any("/regions/" in file for file in files) else b".")
signal.signal(signal.SIGPROF, sample)
signal.setitimer(signal.ITIMER_PROF, 0.004, 0.004)
main()
"""


async def link_bytes(regions) -> float:
    """All that both regions have sent."""
    sent = 0
    for cluster in regions.values():
        for node in cluster.nodes.values():
            async with node.client(10) as client:
                sent += (await client.stats())["region_bytes_out_total"]
    return sent


async def fill(regions, keys: int) -> None:
    async with Client(regions["eu"].urls) as client:
        for start in range(0, keys, 1000):
            names = (f"old{number}" for number in range(start, start + 1000))
            page = dict.fromkeys(names, make_incompressible_text(1024).encode())
            await client.bucket("shared").put_many(page)
    began_s = time.monotonic()
    await share(regions, "default", "shared", within_s=3600)
    tell(f"filling {keys:,} keys of 1 KiB: {time.monotonic() - began_s:.0f} s")


async def incr_p99_ms(cluster, database: int, duration_s: float) -> float:
    took_ms, until_s = [], time.monotonic() + duration_s
    async with connected(cluster.nodes["n1"].config.redis_port) as client:
        await client.pipeline(("SELECT", database))
        while (began_s := time.monotonic()) < until_s:
            await client.pipeline(("INCR", f"k{len(took_ms) % 1000}"))
            took_ms.append(1000 * (time.monotonic() - began_s))
            await asyncio.sleep(0.003)
    return percentile(took_ms, 99)


async def lag_and_bytes(regions, load) -> None:
    before, lags_ms = await link_bytes(regions), []
    writing = asyncio.ensure_future(
        bench(
            regions["eu"].urls,
            "--no-preload",
            bucket="shared",
            read_fraction=0,
            warmup_s=0,
            keys=10**6,
            **load,
        )
    )
    while not writing.done():
        lags_ms.append((await status_of(regions["eu"])).lag_ms)
        await asyncio.sleep(0.05)
    await writing
    busy_ms = [lag_ms for lag_ms in lags_ms if lag_ms]
    middle, p99 = (percentile(busy_ms, at) for at in (50, 99))
    tell(f"lag, with the way back: median {middle:.0f} ms, p99 {p99:.0f} ms")
    each = (await link_bytes(regions) - before) / (load["rate"] * load["duration_s"])
    tell(f"bytes on the link for a PUT of 1 KiB: {each:,.0f}")


def apart(regions) -> None:
    """Give each region half of the cores, as if it had machines of its own."""
    cores = sorted(os.sched_getaffinity(0))
    for half, cluster in zip((cores[::2], cores[1::2] or cores), regions.values(), strict=True):
        for node in cluster.nodes.values():
            for thread in Path(f"/proc/{node.pid}/task").iterdir():
                os.sched_setaffinity(int(thread.name), half)


async def latency(regions, load) -> None:
    """Three pairs of a bucket that is not shared, and one that is."""
    eu, p99s_ms = regions["eu"], defaultdict(list)
    for name, database in 3 * [("resident", 1), ("shared", 0)]:
        report = await bench(eu.urls, bucket=name, keys=1000, read_fraction=0.5, **load)
        for kind, one in report["operations"].items():
            if one["ok"]:
                p99s_ms[kind].append(one["latencies"]["p99_ms"])
        p99s_ms["incr"].append(await incr_p99_ms(eu, database, load["duration_s"]))
    for kind, all_ms in p99s_ms.items():
        pairs = zip(all_ms[::2], all_ms[1::2], strict=True)
        tell(
            f"p99 of {kind}, resident and shared: "
            + ", ".join(f"{a:.1f} {b:.1f}" for a, b in pairs)
        )


async def without_regions(directory: Path, duration_s: float) -> None:
    """What the code for regions takes of a cluster that has none."""
    command, port = (sys.executable, "-c", SAMPLED_NODE), free_base_port(3)
    async with LocalCluster(directory, nodes=3, base_port=port, command=command) as cluster:
        await bench(cluster.urls, keys=1000, read_fraction=0.5, rate=300, duration_s=duration_s)
        files = [Path(f"{node.settings_path}.samples") for node in cluster.nodes.values()]
        taken = b"".join(file.read_bytes() for file in files)
    its, samples = taken.count(b"r"), len(taken)
    tell(f"without regions, their code has {its} of {samples} CPU samples: {its / samples:.2%}")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rate", type=float, default=300.0)
    parser.add_argument("--duration-s", type=float, default=15.0)
    load = vars(parser.parse_args())
    with tempfile.TemporaryDirectory() as directory:
        async with two_regions(Path(directory), DelayProxy(0.04)) as regions:
            apart(regions)
            await fill(regions, load.pop("keys"))
            await share(regions, "redis", "0", claims="each", deletes="lose")
            await sync_barrier(regions)
            before = await link_bytes(regions)
            await asyncio.sleep(20)
            tell(f"at rest, with two shares: {(await link_bytes(regions) - before) / 20:.0f} B/s")
            await lag_and_bytes(regions, load)
            await latency(regions, load)
        await without_regions(Path(directory) / "alone", 3 * load["duration_s"])


if __name__ == "__main__":
    asyncio.run(main())

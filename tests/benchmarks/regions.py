"""Two regions 40 ms apart: filling, latency against a bucket that is not shared, lag, and bytes.

python -m tests.benchmarks.regions [--keys 100000] [--rate 300] [--duration-s 15]
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from pathlib import Path

from dynamo import Client
from dynamo.local.regions import Distance
from tests.benchmarks.figures import bench, tell
from tests.cluster.regions import flush, share, status_of, two_regions
from tests.unit.resp.talk import connected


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
            page = {f"old{number}": bytes(1024) for number in range(start, start + 1000)}
            await client.bucket("shared").put_many(page)
    began_s = time.monotonic()
    await share(regions, "default", "shared", within_s=3600)
    tell(f"filling {keys:,} keys of 1 KiB: {time.monotonic() - began_s:.0f} s")


async def incr_p99_ms(cluster, database: int, duration_s: float) -> float:
    took_ms, until_s = [], time.monotonic() + duration_s
    async with connected(cluster.nodes["n1"].config.redis_port) as talk:
        await talk.pipeline(("SELECT", database))
        while (began_s := time.monotonic()) < until_s:
            await talk.pipeline(("INCR", f"k{len(took_ms) % 1000}"))
            took_ms.append(1000 * (time.monotonic() - began_s))
            await asyncio.sleep(0.003)
    return statistics.quantiles(took_ms, n=100)[98]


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
    middle, p99 = (statistics.quantiles(busy_ms, n=100, method="inclusive")[at] for at in (49, 98))
    tell(f"lag, with the way back: median {middle:.0f} ms, p99 {p99:.0f} ms")
    each = (await link_bytes(regions) - before) / (load["rate"] * load["duration_s"])
    tell(f"bytes on the link for a PUT of 1 KiB: {each:,.0f}")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rate", type=float, default=300.0)
    parser.add_argument("--duration-s", type=float, default=15.0)
    load = vars(parser.parse_args())
    with tempfile.TemporaryDirectory() as directory:
        async with two_regions(Path(directory), Distance(0.04)) as regions:
            eu = regions["eu"]
            await fill(regions, load.pop("keys"))
            await share(regions, "redis", "0", claims="each")
            await flush(regions)
            before = await link_bytes(regions)
            await asyncio.sleep(20)
            tell(f"at rest, with two shares: {(await link_bytes(regions) - before) / 20:.0f} B/s")
            await lag_and_bytes(regions, load)
            for name, database in (("resident", 1), ("shared", 0)):
                report = await bench(eu.urls, bucket=name, keys=1000, read_fraction=0.5, **load)
                incr_ms = await incr_p99_ms(eu, database, load["duration_s"])
                p99s_ms = {
                    kind: one["latencies"]["p99_ms"]
                    for kind, one in report["operations"].items()
                    if one["ok"]
                }
                tell(f"{name}: p99 in ms: {p99s_ms | {'incr': round(incr_ms, 2)}}")


if __name__ == "__main__":
    asyncio.run(main())

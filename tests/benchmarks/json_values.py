"""The CPU time of all nodes for a read with `json=true`, against the same read without it.

    python -m tests.benchmarks.json_values [--duration-s 1] [--rounds 5]

Three nodes get both forms in turns. Each value is an array of small records, or one long string.
"""

import argparse
import asyncio
import json
import statistics
import tempfile
import time
from pathlib import Path
from random import Random

import aiohttp

from dynamo.bench.cpu import cpu_s
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port

SIZES = {"1 kB": (1000, 100), "1 MB": (10**6, 1)}
"""The bytes of a value, and the keys in a bulk get."""


def records(rng, size_bytes):
    def record():
        text = rng.randbytes(10).hex()
        return {"id": rng.randrange(10**5, 10**6), "text": text, "tags": ["a", "b"], "done": True}

    return [record() for _ in range(size_bytes // len(json.dumps([record()])))]


def string(rng, size_bytes):
    return rng.randbytes(size_bytes // 2).hex()


async def cpu_us(cluster, session, method, url, body, duration_s):
    """The CPU time for each of a series of equal requests."""
    pids = [node.pid for node in cluster.nodes.values()]
    done = 0
    until_s = time.monotonic() + duration_s
    before_s = cpu_s(pids)
    while time.monotonic() < until_s:
        async with session.request(method, url, json=body) as response:
            document = await response.read()
        assert (b'[{"json":' in document[:100]) == url.endswith("true"), document[:200]
        done += 1
    return 1e6 * (cpu_s(pids) - before_s) / done


async def compare(cluster, session, size, make_value, options):
    size_bytes, key_count = SIZES[size]
    rng = Random(1)
    bucket = f"{cluster.urls[0]}/buckets/{make_value.__name__}{size_bytes}"
    keys = [f"k{number}" for number in range(key_count)]
    for key in keys:
        entry = {"json": make_value(rng, size_bytes)}
        async with session.put(f"{bucket}/keys/{key}/versions?w=all", json=entry) as response:
            await response.read()
    requests = {
        "/versions": ("GET", f"{bucket}/keys/k0/versions", None),
        "bulk get": ("POST", f"{bucket}/bulk/get", {"keys": keys}),
    }
    for name, (method, url, body) in requests.items():
        times = {"false": [], "true": []}
        for _ in range(options.rounds):
            for form, measured in times.items():
                request = method, f"{url}?json={form}", body
                measured.append(await cpu_us(cluster, session, *request, options.duration_s))
        ratio = statistics.median(new / old for old, new in zip(*times.values(), strict=True))
        as_text, as_json = map(statistics.median, times.values())
        tell(
            f"{size} {make_value.__name__}, {name}: as text {as_text:.0f} us,"
            f" as JSON {as_json:.0f} us: {ratio:.2f}"
        )


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--duration-s", type=float, default=1.0)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cluster = LocalCluster(Path(directory) / "data", nodes=3, base_port=free_base_port(3))
        headers = {"Accept-Encoding": "identity"}  # compression would hide the difference
        async with (
            cluster,
            aiohttp.ClientSession(headers=headers, raise_for_status=True) as session,
        ):
            for size in SIZES:
                for make_value in (records, string):
                    await compare(cluster, session, size, make_value, options)


if __name__ == "__main__":
    asyncio.run(main())

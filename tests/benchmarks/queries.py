"""The cost of queries and ranges among many keys, and that of a PUT with two terms.

    python -m tests.benchmarks.queries [--keys 100000] [--queries 200] [--rounds 5] [--puts 2000]
    python -m tests.benchmarks.queries --ranges 1000000

`--ranges` measures only ranges: the last 20 keys of a bucket of that size and of one with 1,000
keys, and a range against a query followed by a bulk get.

CPU time is that of all three nodes, with what they do when idle. For the PUTs, two clusters get the
same load at the same time, and take turns in having the terms. Each PUT makes a new key.
"""

import argparse
import asyncio
import random
import statistics
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo import Client, Put
from dynamo.bench.cpu import cpu_s
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port

BODY = make_incompressible_text(1024).encode()
AT_ONCE = 8
WRITERS = 3
SMALL_KEYS = 1000
PAGE_KEYS = 20


async def cpu_ms_each(client, count, work, at_once=1):
    """The CPU time of one of so many calls of `work(number)`."""
    pids = [stats["os_pid"] for stats in (await client.each("stats")).values()]
    numbers, before_s = iter(range(count)), cpu_s(pids)

    async def worker():
        for number in numbers:
            await work(number)

    await asyncio.gather(*(worker() for _ in range(at_once)))
    await asyncio.sleep(0.2)  # the third replica
    return 1000 * (cpu_s(pids) - before_s) / count


async def finding(client, keys, queries):
    bucket, rng = client.bucket("sessions"), random.Random(1)
    await bucket.put_many(
        (
            Put(f"u{n // 10}:{n}", b"x" * 100, indexes={"user_bin": f"u{n // 10}"})
            for n in range(keys)
        ),
        w="all",
        timeout_s=120,
    )
    await settle(client)
    ways = {
        "prefix": lambda user: bucket.list_keys(prefix=f"{user}:"),
        "term": lambda user: bucket.query("user_bin", user),
    }
    for name, way in [*ways.items()] * 3:  # the first round still pays for the load

        async def find(_, way=way):
            assert len([key async for key in way(f"u{rng.randrange(keys // 10)}")]) == 10

        tell(f"ten of {keys:,} keys by {name}: {await cpu_ms_each(client, queries, find):.1f} ms")


async def reading_ranges(client, keys, queries):
    """Both buckets are in one cluster, and the ways of reading take turns, to cancel out noise."""
    small, large = client.bucket("small"), client.bucket("large")
    for bucket, count in ((small, SMALL_KEYS), (large, keys)):
        await fill(bucket, count)
    await settle(client)

    async def last_by_range(bucket):
        return [found async for _, found in bucket.range(reverse=True, limit=PAGE_KEYS)]

    async def last_by_two_requests(bucket):
        page = await bucket.query_page("$key", "m", "n", reverse=True, size=PAGE_KEYS)
        return await bucket.get_many(page.keys)

    ways = {
        f"range, last {PAGE_KEYS} of {SMALL_KEYS:,} keys": (last_by_range, small),
        f"range, last {PAGE_KEYS} of {keys:,} keys": (last_by_range, large),
        f"query and bulk get, last {PAGE_KEYS} of {keys:,} keys": (last_by_two_requests, large),
    }
    times_ms = {name: [] for name in ways}
    for _ in range(queries):
        for name, (read, bucket) in ways.items():
            began_s = time.perf_counter()
            assert len(await read(bucket)) == PAGE_KEYS
            times_ms[name].append(1000 * (time.perf_counter() - began_s))
    medians_ms = {name: statistics.median(times_ms[name]) for name in ways}
    for name, median_ms in medians_ms.items():
        tell(f"{name}: median latency {median_ms:.2f} ms")
    of_small, of_large, of_two = medians_ms.values()
    tell(f"the large bucket takes {of_large / of_small:.2f} times as long as the small one")
    tell(f"a range takes {of_large / of_two:.2f} times as long as a query and a bulk get")


async def fill(bucket, keys):
    async def write(numbers):
        await bucket.put_many(((f"m{n:09}", b"x" * 100) for n in numbers), w="all", timeout_s=120)

    await bucket.set_properties({"last_write_wins": True})  # saves a read for each write
    await asyncio.gather(*(write(range(first, keys, WRITERS)) for first in range(WRITERS)))


async def settle(client):
    while await cpu_ms_each(client, 1, lambda _: asyncio.sleep(5)) > 500:
        pass  # the nodes still write their logs to LMDB


async def writing(clients, rounds, puts):
    def putter(client, name, *, has_terms):
        async def put(n):
            terms = {"user_bin": f"u{n * 7919 % 1000}", "login_int": n} if has_terms else None
            await client.bucket("puts").put(f"{name}-{n}", BODY, indexes=terms)

        return cpu_ms_each(client, puts, put, AT_ONCE)

    ratios = []
    for name in range(rounds):
        plain, indexed = await asyncio.gather(
            putter(clients[0], name, has_terms=False), putter(clients[1], name, has_terms=True)
        )
        tell(f"plain {1000 * plain:.0f} us, with two terms {1000 * indexed:.0f} us")
        ratios.append(indexed / plain)
        clients.reverse()
    tell(f"a PUT with two terms, median: {statistics.median(ratios):.2f} times a plain one")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for name, default in {"keys": 100_000, "queries": 200, "rounds": 5, "puts": 2000}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--ranges", type=int, default=0, metavar="KEYS")
    options, clients = parser.parse_args(), []
    if options.ranges:
        options.keys = options.rounds = 0
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name in "ab" if options.rounds else "a":
            cluster = LocalCluster(directory / name, nodes=3, base_port=free_base_port(3))
            await stack.enter_async_context(cluster)
            clients.append(await stack.enter_async_context(Client(cluster.urls)))
        if options.rounds:
            await writing(clients, options.rounds, options.puts)
        if options.keys:
            await finding(clients[0], options.keys, options.queries)
        if options.ranges:
            await reading_ranges(clients[0], options.ranges, options.queries)


if __name__ == "__main__":
    asyncio.run(main())

"""Measures DBSIZE, the collection of expired keys, and FLUSHDB with one of three nodes down.

    python -m tests.benchmarks.whole_databases [dbsize] [expiry] [flush] [--keys 1000000]

Options and figures are those of `copies.py`. `stragglers_s_max` is 2, which shortens the waits of
a collection. A third as many further keys expire.
"""

import asyncio
import time

from tests.benchmarks import copies
from tests.benchmarks.copies import BulkSteps, until
from tests.benchmarks.figures import tell
from tests.benchmarks.stores import preload
from tests.support.redis_client import connected


class DatabaseSteps(BulkSteps):
    """The steps, on a cluster that has its keys."""

    async def _ask(self, name, *words):
        async with connected(self._nodes[name].config.redis_port) as client:
            client.send(words)
            return (await client.reader.readline()).decode().strip()

    async def dbsize(self):
        async def count():
            assert await self._ask("n1", "DBSIZE") == f":{keys + 2}"  # with the samples

        keys = self._options.keys
        await self._measure("DBSIZE", keys, count())

    async def expiry(self):
        async def left():
            held = [(await self._stats(one))["expiring_keys"] for one in self._nodes]
            return max(held) - lasting

        async def are_collected():
            return await left() <= 0

        keys, lasting = self._options.keys // 3, (await self._stats("n1"))["expiring_keys"]
        size = self._options.value_bytes
        await preload(self._cluster, 2 * keys, value_bytes=size, ttl_s=3, name=b"x")
        # In a large store, some are collected while the nodes still load their trees.
        await self._measure("expiry", await left(), until(are_collected))
        self._options.keys += keys

    async def flush(self):
        async def return_and_sweep():
            await self._nodes["n3"].restart()
            await self._cluster.wait_until_connected()
            assert await self._ask("n3", "EXISTS", "k:000000000", "later") == ":1"
            await self._until_no("flushed_buckets_waiting")

        await self._nodes["n3"].stop()
        began_s = time.monotonic()
        assert await self._ask("n1", "FLUSHDB") == "+OK"
        tell(f"FLUSHDB with a node down: {1000 * (time.monotonic() - began_s):.0f} ms")
        assert await self._ask("n2", "SET", "later", 1) == "+OK"
        await self._measure("then, until swept", self._options.keys, return_and_sweep())
        for name in self._nodes:
            assert await self._ask(name, "DBSIZE") == ":1"
            tell(f"{name} holds {(await self._stats(name))['store_bytes']:,} bytes")


if __name__ == "__main__":
    asyncio.run(copies.main(DatabaseSteps, ("dbsize", "expiry", "flush"), stragglers_s_max=2.0))

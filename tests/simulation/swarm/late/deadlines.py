"""Writes of the Python client that pass through a proxy, which does not forward resets.

deadline       no write starts after its deadline
wrong clock    a write that arrives in time succeeds, whatever the clocks show
"""

import asyncio
from contextlib import suppress

from chaos.simulation.front_ends import HTTP_PORT
from dynamo import Client
from dynamo.errors import DynamoError
from tests.simulation.swarm.late.keys import CheckedKey
from tests.support.delaying_relay import DelayingRelay

WRITES = 12


async def run_delayed_writes(world, skews_ms):
    """Set the clocks of the first nodes, then run and check writes. Returns the writes."""
    for node, skew_ms in zip(world.names, skews_ms, strict=False):
        world.set_clock(node, skew_ms)
    if skews_ms:
        await asyncio.sleep(7)  # until the nodes have compared their clocks
    writes = [DelayedWrite(world, f"delayed{number}") for number in range(WRITES)]
    await asyncio.gather(*(write.run() for write in writes))
    return writes


class DelayedWrite(CheckedKey):
    """A write that reaches its node after it has timed out."""

    def __init__(self, world, bucket):
        super().__init__(world, bucket)
        self._operation = self.rng.choice(("put", "delete", "put_many"))

    def __str__(self):
        return f"delayed {self._operation}"

    async def run(self):
        relay = DelayingRelay(self.rng.choice(self.world.names), HTTP_PORT)
        retry_writes = self.rng.random() < 0.3
        async with relay.serving() as url, Client(url, retry_writes=retry_writes) as client:
            bucket = client.bucket(self.bucket, bucket_type=self.kind)
            try:
                await bucket.put("k", b"<kept>")
            except DynamoError as error:
                self.report("wrong clock", repr(error))
                return
            context = (await bucket.get("k")).context
            relay.delay_from(self.rng.choice((b"POST ", b"\r\n\r\n")))
            with suppress(DynamoError):
                await self._write(bucket, context, self.rng.choice((0.05, 0.5, 2.0)))
            await asyncio.sleep(self.rng.choice((0.02, 0.2, 2.0)))
            relay.release()
            await asyncio.sleep(1)
        values, _ = await self.read()
        if values != ["kept"]:
            self.report("deadline", f"found {values}")

    async def _write(self, bucket, context, timeout_s):
        if self._operation == "delete":
            await bucket.delete("k", context=context, timeout_s=timeout_s)
        elif self._operation == "put_many":
            await bucket.put_many({"k": b"<late>"}, timeout_s=timeout_s)
        else:
            await bucket.put("k", b"<late>", context=context, timeout_s=timeout_s)

"""Writes that are sent to a node during its outage. Each must leave its key unchanged.

abandoned write    a write that its client abandoned does not start after the outage
definite response  a write that was rejected definitely had no effect

Only the Python client is protected after a network outage. After a freeze, every client is.
"""

import asyncio
from contextlib import closing, suppress

from chaos.simulation.front_ends import REDIS_PORT, url
from dynamo import Client
from dynamo.errors import DynamoError
from tests.simulation.swarm.late.keys import CheckedKey, is_definite, send

PATIENCE_S = (0.05, 0.5, 2.0)


class PythonWrite(CheckedKey):
    """A write of the Python client, which times out or is cancelled."""

    def __str__(self):
        return f"Python {self._operation}"

    async def prepare(self, node, stack):
        client = Client(url(node), retry_writes=self.rng.random() < 0.3)
        await stack.enter_async_context(client)
        self._bucket = client.bucket(self.bucket, bucket_type=self.kind)
        self._operation = self.rng.choice(("put", "large put", "delete", "put_many"))
        await self._bucket.put("k", b"<kept>")

    async def send(self):
        timeout_s, cancel_s = self.rng.sample((self.rng.choice(PATIENCE_S), 10.0), 2)
        with suppress(DynamoError, TimeoutError):
            async with asyncio.timeout(cancel_s):
                if self._operation == "delete":
                    await self._bucket.delete("k", timeout_s=timeout_s)
                elif self._operation == "put_many":
                    await self._bucket.put_many({"k": b"<late>"}, timeout_s=timeout_s)
                else:
                    size = 300_000 if self._operation == "large put" else 0  # exceeds the buffers
                    await self._bucket.put("k", b"<late>".ljust(size), timeout_s=timeout_s)

    async def check(self):
        if (values := (await self.read())[0]) != ["kept"]:
            self.report("abandoned write", f"found {values}")


class HttpWrite(CheckedKey):
    """A write of another HTTP client, which closes its connection or waits for the response."""

    def __str__(self):
        return f"HTTP {self._method}"

    async def prepare(self, node, _stack):
        self._node, self._method = node, self.rng.choice(("PUT", "DELETE"))
        self._rule = "abandoned write"
        await self.ask("PUT", self.path, body=b"<kept>")

    async def send(self):
        with suppress(TimeoutError):
            async with asyncio.timeout(self.rng.choice((*PATIENCE_S, 30, 30))):
                response = await send(self._node, self._method, self.path, body=b"<late>")
            self._rule = "definite response" if is_definite(response) else None

    async def check(self):
        if self._rule and (values := (await self.read())[0]) != ["kept"]:
            self.report(self._rule, f"found {values}")


class RedisWrite(CheckedKey):
    """A command of a Redis client, which closes its connection."""

    def __str__(self):
        return f"Redis {self._command}"

    async def prepare(self, node, _stack):
        self._node, self.path = node, self.bucket
        self._command = self.rng.choice(("SET {} 7", "DEL {}", "INCR {}"))
        assert await self._run("SET {} 1") == "+OK"

    async def send(self):
        with suppress(TimeoutError):
            await asyncio.wait_for(self._run(self._command), self.rng.choice(PATIENCE_S))

    async def check(self):
        if (reply := await self._run("INCRBY {} 0")) != ":1":
            self.report("abandoned write", f"found {reply}")

    async def _run(self, command):
        reader, writer = await asyncio.open_connection(self._node, REDIS_PORT)
        with closing(writer):
            writer.write(f"{command.format(self.path)}\r\n".encode())
            return (await reader.readline()).decode().strip()

"""Writes that other nodes forward to a coordinator at about the time that it freezes.

frozen coordinator   a forwarded write that was waiting during a freeze is not applied afterwards

Each client waits for its node's response, and then stores a newer value. The first write may have
been applied before the freeze, but it can remove the newer value only if it is applied afterwards.
"""

import asyncio
import json
from contextlib import closing

from chaos.simulation.front_ends import REDIS_PORT
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import Key, encode_key
from tests.simulation.swarm.late.keys import SETS, CheckedKey, send

WRITES_PER_CLIENT = 12
ONSET_S = 0.01
"""Writes begin this long before the freeze at most, so that it interrupts them at every step."""


class ForwardedWrite(CheckedKey):
    """A write to a key whose first primary freezes. Subclasses supply the requests."""

    is_superseded = has_failed = False

    async def prepare(self, coordinator):
        view = self.world.node(coordinator).view
        names = (f"{self.bucket}-{number}" for number in range(1000))
        self.name = next(
            name for name in names if view.primaries(encode_key(self.key(name)))[0] == coordinator
        )
        primaries = view.primaries(encode_key(self.key(self.name)))
        others = [node for node in self.world.names if node not in primaries]
        self.node = self.rng.choice([*others, *others, *primaries[1:]])
        assert await self.store()

    def key(self, name):
        return Key(self.kind.encode(), self.bucket.encode(), name.encode())

    async def run(self):
        await asyncio.sleep(self.rng.uniform(0, ONSET_S))
        self.has_failed = not await self.destroy()
        self.is_superseded = self.has_failed and await self.store()

    async def check(self):
        if self.is_superseded and not await self.is_stored():
            self.report("frozen coordinator", f"the newer value of {self.name} is lost")


class ObjectWrite(ForwardedWrite):
    """A put or delete, with or without a condition."""

    def __str__(self):
        return "forwarded object write"

    async def store(self):
        self.path = f"{self.bucket_path}/keys/{self.name}"
        current = await send(self.node, "GET", self.path)
        context = current.headers.get("x-riak-vclock")
        headers = {"X-Riak-Vclock": context} if context else {}
        return (await send(self.node, "PUT", self.path, headers, b"<kept>")).status == 204

    async def destroy(self):
        method, body = self.rng.choice((("PUT", b"<late>"), ("DELETE", b"")))
        headers = self.rng.choice(({}, {"If-Match": "*"}))
        return (await send(self.node, method, self.path, headers, body)).status < 500

    async def is_stored(self):
        return "kept" in (await self.read())[0]


class SetRemoval(ForwardedWrite):
    """The removal of a member, without a context."""

    def __init__(self, world, bucket):
        super().__init__(world, bucket)
        self.kind = SETS

    def __str__(self):
        return "forwarded set removal"

    async def store(self):
        self.path = f"/types/{SETS}/buckets/{self.bucket}/datatypes/{self.name}"
        return await self._update("add")

    async def destroy(self):
        return await self._update("remove")

    async def is_stored(self):
        return "kept" in (await self.read())[0]

    async def _update(self, operation):
        body = json.dumps({operation: "<kept>"}).encode()
        headers = {"Content-Type": "application/json"}
        return (await send(self.node, "POST", self.path, headers, body)).status == 204


class RedisCommand(ForwardedWrite):
    """A command that replaces or deletes a string."""

    def __str__(self):
        return "forwarded Redis command"

    def key(self, name):
        return Key(REDIS_TYPE, b"0", name.encode())

    async def store(self):
        self.path = self.name
        return await self._run("SET {} 1") == "+OK"

    async def destroy(self):
        reply = await self._run(self.rng.choice(("SET {} 7", "DEL {}", "INCR {}")))
        return not reply.startswith("-")

    async def is_stored(self):
        return await self._run("INCRBY {} 0") == ":1"

    async def _run(self, command):
        reader, writer = await asyncio.open_connection(self.node, REDIS_PORT)
        with closing(writer):
            writer.write(f"{command.format(self.name)}\r\n".encode())
            return (await reader.readline()).decode().strip()


async def freeze_coordinator(world, name, duration_s):
    """Freeze a node while writes are being forwarded to it. Returns them, to be checked later."""
    view = world.node(world.names[0]).view
    coordinator = view.primaries(encode_key(Key(b"default", b"b", world.rng(name).randbytes(8))))[0]
    clients = (ObjectWrite, SetRemoval, RedisCommand) * WRITES_PER_CLIENT
    writes = [client(world, f"{name}-{number}") for number, client in enumerate(clients)]
    await asyncio.gather(*(write.prepare(coordinator) for write in writes))
    world.loop.call_later(ONSET_S, world.pause, coordinator)
    world.loop.call_later(ONSET_S + duration_s, world.resume, coordinator)
    await asyncio.gather(asyncio.sleep(duration_s + 2), *(write.run() for write in writes))
    await world.wait_until_healthy()
    return writes

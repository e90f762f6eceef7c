"""The Redis port of a node in this process, and a client for it."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from dynamo.api.api import Api
from dynamo.core.ids import Bucket
from dynamo.features.redis.server.server import RespServer
from dynamo.http.server.clients import ClientConnections
from dynamo.node.node import Node
from dynamo.node.requests.key_request import WriteRequest
from tests.unit.http.nodes import HeldKeyRequests, running

CLOSED = "(closed)"


class Error(str):
    """An error reply."""

    __slots__ = ()

    @property
    def code(self):
        return self.split()[0]


def encode_command(*words):
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in parts)


class RespClient:
    """A connection in RESP2. A status is a `str`, a string is `bytes`."""

    timeout_s = 20

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    def send(self, *commands):
        self.writer.write(b"".join(encode_command(*words) for words in commands))

    async def ask(self, *words):
        self.send(words)
        return await self.read()

    async def pipeline(self, *commands):
        self.send(*commands)
        return [await self.read() for _ in commands]

    async def read(self):
        try:
            line = await asyncio.wait_for(self.reader.readline(), self.timeout_s)
        except ConnectionError:
            return CLOSED
        kind, rest = line[:1], line[1:-2]
        if kind in b"+-":
            return {b"": CLOSED, b"+": rest.decode(), b"-": Error(rest.decode())}[kind]
        number = int(rest)
        if kind == b":":
            return number
        number *= 2 if kind == b"%" else 1
        if kind in b"*>%":
            return None if number < 0 else [await self.read() for _ in range(number)]
        return None if number < 0 else (await self.reader.readexactly(number + 2))[:-2]


@asynccontextmanager
async def connected(port):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        yield RespClient(reader, writer)
    finally:
        writer.transport.abort()
        with suppress(ConnectionError):
            await writer.wait_closed()


@dataclass
class RespFrontEnd:
    node: Node
    api: Api
    server: RespServer
    clients: ClientConnections
    client: RespClient

    def another(self):
        return connected(self.server.port)


class HeldUpdates(HeldKeyRequests):
    def __init__(self, at):
        super().__init__(at.node, lambda request: isinstance(request, WriteRequest))


def fail_updates(at, errors):
    """Updates of these keys raise these errors."""
    held = HeldUpdates(at)
    write = held._run
    held.let_go.set()

    async def failing(request):
        request.error = errors.get(request.key.key)
        if request.error is None:
            await write(request)

    held._run = failing


@asynccontextmanager
async def front_end(*, connections_max=100, independent_keys=False, **settings):
    """A node that is alone, its Redis port, and one connection."""
    async with running(**settings) as node:
        if independent_keys:
            await node.bucket_properties.change(Bucket(b"redis", b""), {"independent_keys": True})
        api, clients = Api(node, local_password="of this start"), ClientConnections(connections_max)
        server = RespServer(api, clients, backlog=16)
        await server.start()
        try:
            async with connected(server.port) as client:
                yield RespFrontEnd(node, api, server, clients, client)
        finally:
            await server.stop()
            await clients.drain()
            api.stop()

"""Persistent connections to the Redis and HTTP ports of a simulated node."""

import asyncio
from collections import deque

from chaos.simulation.process import ProcessDied
from dynamo.features.redis.server.commands.command import ConnectionTotals
from dynamo.features.redis.server.connection import RedisConnection
from dynamo.http.server.clients import ClientConnections
from dynamo.http.server.server import HttpServer
from tests.simulation.support.redis_clients import Error
from tests.support.redis_client import encode_command

LIFE_S = 3600.0


class RedisSocket(asyncio.Transport):
    """Speaks RESP2 with short texts. Its methods raise `ProcessDied` once its node has died.

    Attributes:
        messages: all that it was sent, each with its channel before it.
        on_push: called with each message, and each confirmation of a subscription or its end.
    """

    def __init__(self, world, node):
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.node = node
        self.messages = []
        self.on_push = lambda _: None
        self._machine = world.machines[node]
        self.process = self._machine.process
        self._api = self._machine.api
        self._connection = None
        self._awaited = deque()
        self._is_closed = False

    async def ask(self, *words):
        """The reply to a command that has one."""
        return (await self.pipeline(words))[0]

    async def pipeline(self, *commands):
        """The replies to commands that have one each."""
        if self._api is None:
            raise ProcessDied(self.node)
        return await self.process.call(self._exchange(commands))

    async def _exchange(self, commands):
        if self._is_closed:
            raise ProcessDied(self.node)
        if self._connection is None:
            self._connection = RedisConnection(self._api, ClientConnections(1), ConnectionTotals())
            self._connection.connection_made(self)
            # The timer keeps the connection's task from the garbage collector, as a server does.
            asyncio.get_running_loop().call_later(LIFE_S, self.close)
        replies = [asyncio.get_running_loop().create_future() for _ in commands]
        self._awaited += replies
        self._connection.data_received(b"".join(encode_command(*words) for words in commands))
        return await asyncio.gather(*replies)

    def write(self, data):
        lines = deque(data.decode().split("\r\n")[:-1])
        while lines:
            reply = _parsed(lines)
            kind = str(reply[0]) if isinstance(reply, list) and reply else ""
            if kind.endswith(("message", "subscribe")):
                self.on_push(reply)
            if kind.endswith("message"):
                self.messages.append((*reply[-2:],))
            elif not (awaited := self._awaited.popleft()).done():
                awaited.set_result(reply)

    def close(self):
        if self._connection and not self._is_closed:
            context = self.process.context
            asyncio.get_running_loop().call_soon(self._lose, context=context)
        self._is_closed = True

    abort = close

    def _lose(self):
        self._connection.connection_lost(None)
        for awaited in self._awaited:
            if not awaited.done():
                awaited.set_result(Error("ERR outcome unknown: closed"))

    def is_reading(self):
        return True

    def is_closing(self):
        return self._is_closed

    def can_write_eof(self):
        return False

    def get_write_buffer_size(self):
        return 0


def _parsed(lines):
    line = lines.popleft()
    kind = line[0]
    rest = line[1:]
    if kind in "+-:":
        return {"+": str, "-": Error, ":": int}[kind](rest)
    if rest == "-1":
        return None
    return lines.popleft() if kind == "$" else [_parsed(lines) for _ in range(int(rest))]


class HttpSocket(RedisSocket):
    """A persistent HTTP connection. Each response must arrive in a single write."""

    async def _exchange(self, commands):
        ((method, key, body),) = commands
        if self._connection is None:
            self._connection = HttpServer(self._api)._new_connection()
            self._connection.connection_made(self)
        self._awaited.append(reply := asyncio.get_running_loop().create_future())
        head = f"Host: localhost\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}"
        request = f"{method[1:]} /buckets/b/keys/{key} HTTP/1.1\r\n{head}\r\n\r\n{body}"
        self._connection.data_received(request.encode())
        return [await reply]

    def write(self, data):
        self._awaited.popleft().set_result("OK" if data[9:11] == b"20" else Error(data))

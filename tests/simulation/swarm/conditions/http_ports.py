"""Requests to the HTTP front end of simulated nodes, as bytes, with no network before it."""

import asyncio
from typing import NamedTuple

import httptools

from chaos.simulation.process import ProcessDied
from dynamo.http.dispatcher import Dispatcher
from dynamo.http.server.clients import ClientConnections
from dynamo.http.server.connection import HttpConnection
from dynamo.http.server.shedding import OverloadReplies
from tests.simulation.support.checks import Outcome

WAIT_S = 8.0


class Reply(NamedTuple):
    """An answer, with its header names in lower case. The status is 0 if there was none."""

    status: int
    headers: dict[str, str]
    body: bytes = b""

    @property
    def outcome(self):
        """Acknowledged if it tells of the key, as a 404 for a missing key and a 412 do."""
        if self.status in (200, 204, 300, 412) or (self.status, self.body) == (404, b"not found\n"):
            return Outcome.ACKNOWLEDGED
        is_definite = 400 <= self.status < 500 or self.headers.get("x-dynamo-definite") == "true"
        return Outcome.FAILED if is_definite else Outcome.UNKNOWN

    @property
    def failure(self):
        """Why the request was not served; empty if it was."""
        return "" if self.outcome is Outcome.ACKNOWLEDGED else f"{self.status} {self.body!r:.200}"


def path_of(key):
    return f"{bucket_path_of(key)}/keys/{key.key.decode()}"


def bucket_path_of(key):
    return f"/types/{key.bucket_type.decode()}/buckets/{key.bucket.decode()}"


class HttpPorts:
    """The front ends of a world's nodes."""

    def __init__(self, world):
        self._world, self._dispatchers = world, {}

    async def ask(self, node, method, path, headers=None, body=b""):
        """The reply to one request on a new connection."""
        if not self._world.machines[node].is_serving:
            return Reply(0, {"x-dynamo-definite": "true"}, b"not serving")
        headers = {"Host": "localhost", "Content-Length": len(body), **(headers or {})}
        lines = "".join(f"{name}: {text}\r\n" for name, text in headers.items())
        request = f"{method} {path} HTTP/1.1\r\n{lines}\r\n".encode() + body
        try:
            asking = self._world.ask(node, lambda api: self._exchange(node, api, request))
            return await asyncio.wait_for(asking, WAIT_S)
        except (ProcessDied, TimeoutError) as error:
            return Reply(0, {}, type(error).__name__.encode())

    async def _exchange(self, node, api, request):
        if self._dispatchers.get(node, [None])[0] is not api:
            self._dispatchers[node] = api, Dispatcher(api, ())
        dispatcher, socket = self._dispatchers[node][1], _ClientSocket()
        connection = HttpConnection(dispatcher, ClientConnections(1), OverloadReplies(dispatcher))
        connection.connection_made(socket)
        connection.data_received(request)
        try:
            return await socket.reply
        finally:
            if self._world.machines[node].api is api:
                connection.connection_lost(None)


class _ClientSocket(asyncio.Transport):
    """Parses what the node writes."""

    def __init__(self):
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.reply = asyncio.get_running_loop().create_future()
        self._parser, self._headers, self._body = httptools.HttpResponseParser(self), {}, b""

    def write(self, data):
        self._parser.feed_data(data)

    def on_header(self, name, text):
        self._headers[name.decode().lower()] = text.decode()

    def on_body(self, piece):
        self._body += piece

    def on_message_complete(self):
        self._end(Reply(self._parser.get_status_code(), self._headers, self._body))

    def close(self):
        self._end(Reply(0, {}, b"closed"))

    abort = write_eof = close

    def _end(self, reply):
        if not self.reply.done():
            self.reply.set_result(reply)

    def pause_reading(self):
        """The whole request has already been delivered."""

    resume_reading = pause_reading

    def is_reading(self):
        return True

    def is_closing(self):
        return False

    def can_write_eof(self):
        return False

    def get_write_buffer_size(self):
        return 0

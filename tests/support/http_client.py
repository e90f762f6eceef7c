"""A small HTTP client for tests. It changes nothing in requests and answers."""

import asyncio
from collections.abc import Mapping
from contextlib import asynccontextmanager
from typing import NamedTuple

from dynamo.api.api import Api
from dynamo.core.support.error_codes import ErrorCode
from dynamo.http.server.server import HttpServer

PLAIN = {"Content-Type": "text/plain"}


class HttpResponse(NamedTuple):
    """An answer; header names in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def text(self):
        return self.body.decode()


class HttpClient:
    """One connection to a server."""

    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer

    async def ask(self, method, path, headers=(), body=None):
        """Send a request and wait for the whole answer."""
        lines = list(headers.items() if isinstance(headers, Mapping) else headers)
        if body is not None:
            lines.append(("Content-Length", str(len(body))))
        if "Host" not in dict(lines):
            lines.insert(0, ("Host", "localhost:1"))
        head = "".join(f"{name}: {text}\r\n" for name, text in lines)
        self.writer.write(
            f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode("utf-8", "surrogateescape")
        )
        self.writer.write(body or b"")
        return await self.hear(bodiless=method == "HEAD")

    async def hear(self, *, bodiless=False):
        """The next answer. Fails if it is an error without a documented code."""
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode("utf-8", "surrogateescape")
        status_line, *lines = head.removesuffix("\r\n\r\n").split("\r\n")
        status = int(status_line.split(" ")[1])
        headers = {}
        for line in lines:
            name, _, text = line.partition(": ")
            assert name.lower() not in headers, f"{name} is sent twice"
            headers[name.lower()] = text
        code = headers.get("x-dynamo-error")
        if status == 200 and code in set(ErrorCode):  # a failed listing
            if bodiless:
                return HttpResponse(status, headers, b"")
            body = await self.reader.readexactly(int(headers["content-length"]))
            assert "content-encoding" in headers or body.startswith(b'{"error":'), body
            return HttpResponse(status, headers, body)
        assert code in (set(ErrorCode) if status >= 400 else {None}), f"{status} has code {code}"
        if bodiless or status in (100, 204, 304):
            return HttpResponse(status, headers, b"")
        if headers.get("transfer-encoding") == "chunked":
            return HttpResponse(status, headers, await self._chunks())
        return HttpResponse(
            status, headers, await self.reader.readexactly(int(headers["content-length"]))
        )

    async def _chunks(self):
        pieces = []
        while size := int(await self.reader.readline(), 16):
            pieces.append(await self.reader.readexactly(size))
            await self.reader.readexactly(2)
        await self.reader.readexactly(2)
        return b"".join(pieces)

    async def put(self, path, body=b"x", **headers):
        """Store plain text; `X_Riak_Vclock="..."` is a header."""
        lines = {**PLAIN, **{name.replace("_", "-"): text for name, text in headers.items()}}
        return await self.ask("PUT", path, lines, body)

    async def get(self, path, **headers):
        """Read."""
        lines = {name.replace("_", "-"): text for name, text in headers.items()}
        return await self.ask("GET", path, lines)


@asynccontextmanager
async def connected(server):
    """A connection to `server`."""
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=2**20)
    try:
        yield HttpClient(reader, writer)
    finally:
        writer.close()


@asynccontextmanager
async def serving(node, local_password="", certificates=None, **how):
    """The HTTP interface of `node`, on a port of its own."""
    api = Api(node, local_password=local_password, certificates=certificates)
    api.start()
    server = HttpServer(api, **how)
    await server.start()
    try:
        yield server
    finally:
        await server.stop()
        server.dispatcher.stop()
        api.stop()


def memory_of(server):
    """The memory budget of a server's node."""
    return server.dispatcher._api.memory


@asynccontextmanager
async def serving_client(node):
    """The HTTP interface of `node`, and a connection to it."""
    async with serving(node) as server, connected(server) as client:
        yield client

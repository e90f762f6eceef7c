"""Nodes with scripted answers, over real HTTP."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.test_utils import TestServer, unused_port

from dynamo.client.values import Context
from dynamo.core.values import Value

Answers = Callable[[web.Request], Awaitable[web.StreamResponse]]

VCLOCK = {"X-Riak-Vclock": "AQI="}
CONTEXT = Context(b"\1\2")
HELLO = Value(body=b"hello", content_type="text/plain")


class Node:
    """A node with scripted answers, of which it repeats the last one. Records its requests.

    It also answers pings, unless the script begins with silence.
    """

    def __init__(self, script: Sequence[Answers]) -> None:
        self.is_deaf = script[0] is is_silent
        self.requests: list[web.Request] = []
        self.bodies: list[bytes] = []
        self._script = list(script)
        self.server = TestServer(self._application())

    @property
    def url(self) -> str:
        return str(self.server.make_url("")).rstrip("/")

    def _application(self) -> web.Application:
        application = web.Application(client_max_size=0)  # 0: no limit
        application.router.add_route("*", "/{path:.*}", self._answer)
        return application

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        if request.path == "/ping" and "timeout" not in request.query:
            return await is_silent(request) if self.is_deaf else web.Response()
        self.requests.append(request)
        self.bodies.append(await request.read())
        answer = self._script.pop(0) if len(self._script) > 1 else self._script[0]
        return await answer(request)


@asynccontextmanager
async def node(*script: Answers) -> AsyncIterator[Node]:
    made = Node(script)
    await made.server.start_server()
    try:
        yield made
    finally:
        await made.server.close()


def says(status: int, body: bytes = b"", **headers: str) -> Answers:
    lines = {"Server": "dynamo"} | {name.replace("_", "-"): text for name, text in headers.items()}

    async def answer(request: web.Request) -> web.StreamResponse:
        return web.Response(status=status, body=body, headers=lines)

    return answer


def shows(body: bytes = b"hello", status: int = 200, content_type: str = "text/plain") -> Answers:
    return says(status, body, Content_Type=content_type, X_Riak_Vclock="AQI=")


async def hangs_up(request: web.Request) -> web.StreamResponse:
    assert request.transport is not None
    request.transport.abort()
    return web.Response()


async def is_silent(request: web.Request) -> web.StreamResponse:
    await asyncio.Event().wait()
    raise AssertionError


MISSING = says(404, b"not found\n", X_Dynamo_Error="not-found", Content_Type="text/plain")
STORED = says(204)
LEASED = says(204, X_Riak_Vclock="AQI=")


def refusing_url() -> str:
    return f"http://127.0.0.1:{unused_port()}"

"""Single requests to the ports of simulated nodes, inside `with application(world)`."""

import asyncio
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from chaos.simulation.front_ends import HTTP_PORT, REDIS_PORT

WAIT_S = 12.0

_SESSION = "X-Dynamo-Session: "


class Answer(NamedTuple):
    """Of HTTP. The status is 0 if none came."""

    status: int = 0
    head: str = ""
    body: str = ""

    @property
    def is_ok(self):
        return 200 <= self.status <= 300

    @property
    def is_from_stand_ins(self):
        return "X-Dynamo-Primaries: 0" in self.head

    @property
    def session(self):
        return self.head.partition(_SESSION)[2].partition("\r")[0]


@asynccontextmanager
async def _connection(node, port, request):
    async with asyncio.timeout(WAIT_S):
        reader, writer = await asyncio.open_connection(node, port)
        try:
            writer.write(request.encode())
            yield reader
        finally:
            writer.close()


async def ask_http(node, method, path, body="", *, session="", if_absent=False):
    """The answer of a node."""
    media_type = "application/json" if body.startswith('{"') else "text/plain"
    request = (
        f"{method} {path} HTTP/1.1\r\nHost: {node}\r\nConnection: close\r\n"
        f"Accept: multipart/mixed, */*;q=0.5\r\nContent-Type: {media_type}\r\n"
        + f"{_SESSION}{session}\r\n" * bool(session)
        + "If-None-Match: *\r\n" * if_absent
        + f"Content-Length: {len(body)}\r\n\r\n{body}"
    )
    with suppress(OSError):
        async with _connection(node, HTTP_PORT, request) as reader:
            head, _, body = (await reader.read()).decode("latin1").partition("\r\n\r\n")
            return Answer(int(head[9:12] or 0), head, body)
    return Answer()


async def ask_redis(node, *commands):
    """The lines of the replies to commands that are no longer than a line each."""
    request = "".join(f"{command}\r\n" for command in (*commands, "QUIT"))
    with suppress(OSError):
        async with _connection(node, REDIS_PORT, request) as reader:
            return (await reader.read()).decode().splitlines()[:-1]
    return []

"""Clients of the HTTP and Redis ports, which connect through the simulated network.

Each request has its own connection, which is reset if the client gives up.
"""

import asyncio
import json
from contextlib import asynccontextmanager

from chaos.simulation.front_ends import HTTP_PORT, REDIS_PORT
from tests.simulation.support.checks import Outcome
from tests.simulation.support.redis_clients import Error
from tests.simulation.swarm.conditions.http_ports import Reply
from tests.support.http_client import HttpClient
from tests.support.redis_client import encode_command

CONNECT_S = 1.0
WAIT_S = 12.0
"""Longer than a node works on a request with the default timeouts."""

_UNKNOWN = "ERR outcome unknown"
_TRANSIENT = (_UNKNOWN, "TRYAGAIN", "OOM", "LOADING")


class Response(Reply):
    """An HTTP response. The status is 0 if there was none."""

    __slots__ = ()

    @property
    def json(self):
        return json.loads(self.body)

    @property
    def values(self):
        """The live values in a response of `/versions`."""
        return [entry["value"] for entry in self.json["values"] if not entry.get("deleted")]

    @property
    def outcome(self):
        if self.status == 200 and "x-dynamo-error" in self.headers:  # a listing has failed
            return Outcome.FAILED
        is_missing_key = self.status == 404 and self.headers["x-dynamo-error"] == "not-found"
        return Outcome.ACKNOWLEDGED if is_missing_key else super().outcome

    @property
    def is_unexpected(self):
        """Whether no fault can explain the response."""
        return bool(self.failure) and self.status not in (0, 200, 503, 507)


class Replies(list):
    """The replies to a Redis pipeline. Strings are decoded, and an error is an `Error`."""

    @property
    def errors(self):
        nested = [item for reply in self if isinstance(reply, list) for item in reply]
        return [reply for reply in self + nested if isinstance(reply, Error)]

    @property
    def failure(self):
        """The first error; empty if there is none."""
        return next(iter(self.errors), "")

    @property
    def outcome(self):
        """The outcome of the last command, which is EXEC in a transaction."""
        return outcome_of(self[-1])

    @property
    def is_unexpected(self):
        return bool(self.failure) and not self.failure.startswith(_TRANSIENT)


def outcome_of(reply):
    if not isinstance(reply, Error):
        return Outcome.ACKNOWLEDGED
    return Outcome.UNKNOWN if reply.startswith(_UNKNOWN) else Outcome.FAILED


class _NotConnectedError(Exception):
    """Nothing was sent."""


@asynccontextmanager
async def _connection(node, port, wait_s):
    try:
        async with asyncio.timeout(CONNECT_S):
            reader, writer = await asyncio.open_connection(node, port, limit=2**24)
    except OSError as error:
        raise _NotConnectedError from error
    try:
        async with asyncio.timeout(wait_s):
            yield reader, writer
    finally:
        writer.transport.abort()


async def ask_http(node, method, path, headers=None, body=b"", *, wait_s=WAIT_S):
    """Send one request. A body that is not bytes is sent as JSON."""
    headers = {"Host": "localhost", **(headers or {})}
    if not isinstance(body, bytes):
        headers["Content-Type"] = "application/json"
        body = json.dumps(body).encode()
    try:
        async with _connection(node, HTTP_PORT, wait_s) as streams:
            return Response(*await HttpClient(*streams).ask(method, path, headers, body))
    except _NotConnectedError:
        return Response(0, {"x-dynamo-definite": "true"}, b"no connection")
    except (OSError, EOFError) as error:
        return Response(0, {}, f"no response: {type(error).__name__}".encode())


async def ask_redis(node, database, commands, *, wait_s=WAIT_S):
    """Send a pipeline. Each command is a sequence of words."""
    pipeline = [("SELECT", database), *commands]
    replies = []
    try:
        async with _connection(node, REDIS_PORT, wait_s) as (reader, writer):
            writer.write(b"".join(encode_command(*words) for words in pipeline))
            while len(replies) < len(pipeline):
                replies.append(await _read_reply(reader))
    except _NotConnectedError:
        replies = [Error("TRYAGAIN no connection")] * len(pipeline)
    except (OSError, EOFError) as error:
        missing = Error(f"{_UNKNOWN}: no reply: {type(error).__name__}")
        replies += [missing] * (len(pipeline) - len(replies))
    return Replies(replies[1:])


async def _read_reply(reader):
    line = (await reader.readuntil(b"\r\n"))[:-2].decode()
    kind = line[0]
    rest = line[1:]
    if kind in "+-:":
        return {"+": str, "-": Error, ":": int}[kind](rest)
    if int(rest) < 0:
        return None
    if kind == "$":
        return (await reader.readexactly(int(rest) + 2))[:-2].decode()
    return [await _read_reply(reader) for _ in range(int(rest))]

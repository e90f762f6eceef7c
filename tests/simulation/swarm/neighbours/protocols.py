"""Encodes the same requests for HTTP and Redis, and reads one outcome per key."""

import json
from typing import NamedTuple

from chaos.simulation.front_ends import HTTP_PORT, REDIS_PORT
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Key
from tests.support.http_client import HttpClient
from tests.support.redis_client import encode_command


class Outcome(NamedTuple):
    """The response for one key. `error` is empty after a success."""

    error: str = ""
    is_definite: bool = False


class HttpProtocol:
    """Requests to one bucket. Several keys form a bulk request."""

    port = HTTP_PORT
    has_time_limits = True

    def __init__(self, bucket):
        self._bucket = bucket

    def key(self, name):
        return Key(DEFAULT_BUCKET_TYPE, self._bucket.encode(), name.encode())

    async def prepare(self, reader, writer):
        """An HTTP connection needs no setup."""

    def encode(self, operation, names, value, timeout_ms=None, deadline_ms=None):
        if len(names) == 1:
            head = f"{operation.upper()} /buckets/{self._bucket}/keys/{names[0]}"
            body = value
        else:
            head = f"POST /buckets/{self._bucket}/bulk/{operation}"
            keys = [{"key": name, "value": value} for name in names] if value else names
            body = json.dumps({"keys": keys})
        if timeout_ms:
            head += f"?timeout={timeout_ms}"
        head += " HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        if deadline_ms:
            head += f"X-Dynamo-Deadline: {deadline_ms}\r\n"
        return f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode()

    async def read_outcomes(self, reader, writer, count):
        response = await HttpClient(reader, writer).hear()
        assert response.status not in (400, 500), response
        if response.headers.get("connection") == "close":
            writer.close()
        if response.status > 404:
            is_definite = response.headers.get("x-dynamo-definite") == "true"
            return [Outcome(response.text, is_definite)] * count
        if count == 1:
            return [Outcome()]
        return [
            Outcome(result.get("error", ""), result.get("definite", False))
            for result in json.loads(response.body)["results"]
        ]


class RedisProtocol:
    """Commands in one database. Several keys form a pipeline."""

    port = REDIS_PORT
    has_time_limits = False

    def __init__(self, database):
        self._database = database

    def key(self, name):
        return Key(REDIS_TYPE, self._database.encode(), name.encode())

    async def prepare(self, reader, writer):
        if self._database != "0":
            writer.write(encode_command("SELECT", self._database))
            assert await self._read_outcome(reader) == Outcome()

    def encode(self, operation, names, value):
        if operation == "put":
            return b"".join(encode_command("SET", name, value) for name in names)
        command = "GET" if operation == "get" else "DEL"
        return b"".join(encode_command(command, name) for name in names)

    async def read_outcomes(self, reader, _writer, count):
        return [await self._read_outcome(reader) for _ in range(count)]

    async def _read_outcome(self, reader):
        line = (await reader.readuntil(b"\r\n")).decode().strip()
        if line.startswith("-"):
            return Outcome(line, is_definite="outcome unknown" not in line)
        if line.startswith("$") and line != "$-1":
            await reader.readexactly(int(line[1:]) + 2)
        return Outcome()


PROTOCOL_CLASSES = {"http": HttpProtocol, "redis": RedisProtocol}

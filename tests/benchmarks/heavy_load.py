"""Sends HTTP requests as fast as a cluster answers them.

Unlike `socket_load.py`, it handles thousands of connections and large bodies, but does not check
the values that it reads.
"""

import asyncio
import gc
import json
import re
import time
from collections import Counter
from dataclasses import dataclass, field
from math import isnan, nan
from random import Random
from threading import Barrier

import uvloop

REPLY_S_MAX = 70.0
RETRY_PAUSE_S = 0.25

_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)", re.IGNORECASE)
_BULK_PAGES = 30
_REJECTED = "status 503"


@dataclass(frozen=True, kw_only=True)
class HeavyLoad:
    """What the clients send. With `keys_per_request` above 1, they send bulk writes."""

    connections: int
    value_bytes: int = 1024
    keys: int = 2000
    keys_per_request: int = 1
    read_fraction: float = 0.0
    buckets: tuple[str, ...] = ("heavy",)


@dataclass
class HeavyOutcome:
    """What the clients saw. `first_rejection_s` counts from the start, and is NaN without one."""

    successes: int = 0
    duration_s: float = 0.0
    errors: Counter[str] = field(default_factory=Counter)
    first_rejection_s: float = nan
    rejection_latencies_s: list[float] = field(default_factory=list)


class _Connection:
    """One HTTP connection, which is reopened when it is needed."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._streams = None

    async def open(self) -> None:
        if self._streams is None:
            self._streams = await asyncio.open_connection("127.0.0.1", self._port, limit=2**20)

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None

    async def send(self, method: str, path: str, body: bytes) -> str | None:
        """Send a request, and return the reason for its failure, or None if it succeeded."""
        try:
            async with asyncio.timeout(REPLY_S_MAX):
                status, reply = await self._exchange(method, path, body)
        except (OSError, asyncio.IncompleteReadError) as error:
            self.close()
            return type(error).__name__
        if status not in (200, 204, 300):  # an overwrite whose read times out becomes a sibling
            return f"status {status}"
        if method == "POST" and not reply.startswith(b'{"failed":0,'):
            return "some keys failed"
        return None

    async def _exchange(self, method: str, path: str, body: bytes) -> tuple[int, bytes]:
        await self.open()
        reader, writer = self._streams
        if writer.is_closing():
            raise ConnectionResetError
        media_type = "application/json" if method == "POST" else "application/octet-stream"
        request_head = (
            f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n"
            f"Content-Type: {media_type}\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        writer.writelines([request_head.encode(), body])
        head = await reader.readuntil(b"\r\n\r\n")
        length = _LENGTH.search(head)
        reply = await reader.readexactly(int(length[1])) if length else b""
        if b"\r\nconnection: close" in head.lower():
            self.close()
        return int(head.split()[1]), reply


class _HeavyClients:
    """The clients of one load, each with one request at a time."""

    def __init__(self, load: HeavyLoad) -> None:
        self._load = load
        self._rng = Random(1)
        self._value = self._rng.randbytes(load.value_bytes)
        self._written_paths: list[str] = []
        self._outcome = HeavyOutcome()
        self._bulk_bodies = []
        if load.keys_per_request > 1:
            self._bulk_bodies = [self._bulk_body(page) for page in range(_BULK_PAGES)]

    async def run(self, ports: list[int], start: Barrier, duration_s: float) -> HeavyOutcome:
        connections = []
        for number in range(self._load.connections):
            connections.append(_Connection(ports[number % len(ports)]))
            await connections[-1].open()
        await asyncio.to_thread(start.wait)
        began_s = time.monotonic()
        async with asyncio.TaskGroup() as clients:
            for connection in connections:
                clients.create_task(self._keep_sending(connection, began_s, duration_s))
        self._outcome.duration_s = time.monotonic() - began_s
        return self._outcome

    def _bulk_body(self, page: int) -> bytes:
        items = []
        for number in range(self._load.keys_per_request):
            value = self._rng.randbytes(self._load.value_bytes // 2).hex()
            items.append({"key": f"heavy-{page}-{number}", "value": value})
        return json.dumps({"keys": items}).encode()

    def _next_request(self) -> tuple[str, str, bytes]:
        rng = self._rng
        bucket = rng.choice(self._load.buckets)
        if self._bulk_bodies:
            return "POST", f"/buckets/{bucket}/bulk/put", rng.choice(self._bulk_bodies)
        if self._written_paths and rng.random() < self._load.read_fraction:
            return "GET", rng.choice(self._written_paths), b""
        return "PUT", f"/buckets/{bucket}/keys/heavy-{rng.randrange(self._load.keys)}", self._value

    async def _keep_sending(
        self, connection: _Connection, began_s: float, duration_s: float
    ) -> None:
        outcome = self._outcome
        while time.monotonic() < began_s + duration_s:
            method, path, body = self._next_request()
            sent_s = time.monotonic()
            error = await connection.send(method, path, body)
            if error is None:
                outcome.successes += 1
                if method == "PUT" and len(self._written_paths) < self._load.keys:
                    self._written_paths.append(path)
                continue
            outcome.errors[error] += 1
            if error == _REJECTED:
                outcome.rejection_latencies_s.append(time.monotonic() - sent_s)
                if isnan(outcome.first_rejection_s):
                    outcome.first_rejection_s = time.monotonic() - began_s
            await asyncio.sleep(RETRY_PAUSE_S)
        connection.close()


def run_heavy_load(
    load: HeavyLoad, ports: list[int], start: Barrier, duration_s: float
) -> HeavyOutcome:
    """Connect to these local ports, wait at `start`, and send the load. Needs its own process."""
    gc.disable()
    return uvloop.run(_HeavyClients(load).run(ports, start, duration_s))

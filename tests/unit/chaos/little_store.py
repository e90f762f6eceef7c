"""A store of one copy that speaks as much of the interface as the lab's clients do, and never errs.

What a workload loses here it lost by itself. Tests may let it fail instead, request by request, or
plant a bug in it.
"""

import asyncio
import base64
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from aiohttp import web
from aiohttp.test_utils import TestServer

from chaos.checkers.recordings.recording import ReplicaState, StoredSibling
from chaos.checkers.recordings.values import verified_value_name

Answer = Callable[[web.Request], Awaitable[web.StreamResponse | None]]

_NOT_FOUND = {"X-Dynamo-Error": "not-found"}


@dataclass
class Object:
    """Siblings by number; None is a tombstone."""

    siblings: dict[int, bytes | None] = field(default_factory=dict)
    writes: int = 0


class LittleStore:
    """The store, and what it was asked.

    Attributes:
        requests: all of them.
        instead: what answers in its place; None for the store itself, which also answers where
            this gives no answer.
        siblings: the most that there ever were of one object.
        kept_bytes_max: a bug if it is set: what is behind so many bytes of a value is lost.
        stores_refused: a bug: a write whose condition does not hold is refused, and stored.
        changed_headers: a bug: values are stored with these headers in place of their own.
    """

    def __init__(self) -> None:
        self.requests: list[web.Request] = []
        self.instead: Answer | None = None
        self.siblings = 0
        self.kept_bytes_max: int | None = None
        self.stores_refused = False
        self.changed_headers: dict[str, str] = {}
        self._objects: dict[str, Object] = {}
        self._headers: dict[bytes, dict[str, str]] = {}
        application = web.Application(client_max_size=0)  # 0: no limit
        application.router.add_route("*", "/{path:.*}", self._answer)
        self._server = TestServer(application)

    @property
    def url(self) -> str:
        return str(self._server.make_url("")).rstrip("/")

    def bodies(self, path: str) -> list[bytes]:
        return [value for value in self._siblings(path) if value is not None]

    def values(self, path: str) -> list[str]:
        return list(map(verified_value_name, self.bodies(path)))

    def state(self, bucket_type: str, bucket: str, key: str) -> ReplicaState:
        """An object as a dump of the only replica has it."""
        siblings = self._siblings(f"/types/{bucket_type}/buckets/{bucket}/keys/{key}")
        return ReplicaState(
            node="n1",
            bucket=bucket,
            key=key,
            primary=True,
            digest="d" if siblings else None,
            values=tuple(
                StoredSibling(text=verified_value_name(v or b""), deleted=v is None)
                for v in siblings
            ),
        )

    def _siblings(self, path: str) -> list[bytes | None]:
        return list(self._objects.get(path, Object()).siblings.values())

    async def start(self) -> None:
        await self._server.start_server()

    async def stop(self) -> None:
        await self._server.close()

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        self.requests.append(request)
        body = await request.read()
        if self.instead is not None and (answer := await self.instead(request)):
            return answer
        if "keys" in request.query or "/index/" in request.path:
            keys = [path.rpartition("/")[2] for path in self._objects if self.bodies(path)]
            end = '{"keys": []}' if "keys" in request.query else ""
            return web.Response(text=json.dumps({"keys": keys}) + end)
        is_delete = request.path.endswith("/delete")
        held = self._objects.setdefault(request.path.removesuffix("/delete"), Object())
        if request.method == "GET":
            return _shown(held, self._headers)
        is_refused = "If-None-Match" in request.headers and bool(self.bodies(request.path))
        if is_refused and not self.stores_refused:
            return web.Response(status=412)
        await asyncio.sleep(0)  # others may write after the check, as in the real store
        context = request.headers.get("X-Riak-Vclock")
        seen = set(json.loads(base64.b64decode(context))) if context else set()
        if request.path.startswith("/types/lww/"):
            seen = set(held.siblings)
        held.siblings = {n: value for n, value in held.siblings.items() if n not in seen}
        held.writes += 1
        self._headers[body[: self.kept_bytes_max]] = {
            name: self.changed_headers.get(name.lower(), text)
            for name, text in request.headers.items()
            if name.lower().startswith(("content-type", "x-riak-meta-"))
        }
        held.siblings[held.writes] = None if is_delete else body[: self.kept_bytes_max]
        self.siblings = max(self.siblings, len(held.siblings))
        if is_refused:
            return web.Response(status=412)
        return (
            _shown(held, self._headers)
            if "returnbody" in request.query
            else web.Response(status=204)
        )


def _shown(held: Object, own: dict[bytes, dict[str, str]]) -> web.Response:
    context = {"X-Riak-Vclock": base64.b64encode(json.dumps(list(held.siblings)).encode()).decode()}
    if not held.siblings:
        return web.Response(status=404, text="not found\n", headers=_NOT_FOUND)
    if set(held.siblings.values()) == {None}:
        return web.Response(
            status=404,
            text="not found\n",
            headers=_NOT_FOUND | {"X-Riak-Deleted": "true"} | context,
        )
    if len(held.siblings) == 1:
        [value] = held.siblings.values()
        return web.Response(body=value, headers=own[value] | context)
    parts = [
        b"\r\n--x\r\nX-Riak-Deleted: true\r\n\r\n"
        if value is None
        else "\r\n".join(["\r\n--x", *map(": ".join, own[value].items()), "\r\n"]).encode() + value
        for value in held.siblings.values()
    ]
    headers = {"Content-Type": "multipart/mixed; boundary=x"} | context
    return web.Response(status=300, body=b"".join(parts) + b"\r\n--x--\r\n", headers=headers)


@asynccontextmanager
async def little_store() -> AsyncIterator[LittleStore]:
    made = LittleStore()
    await made.start()
    try:
        yield made
    finally:
        await made.stop()

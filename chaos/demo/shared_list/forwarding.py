"""Forwards the requests of the shared list to the node of its pane.

The browser thus talks only to the demo's own origin. The nodes need not allow another origin, and
one forwarded port is enough for a remote demo. Only the list's bucket can be reached this way.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final
from urllib.parse import quote

import aiohttp
from aiohttp import web

from chaos.clusters.control import ClusterControl
from chaos.demo.responses import HEADERS
from chaos.errors import LabError, SettingError

BUCKET_PATH: Final = "/buckets/shared-list"

_EVENT_STREAM: Final = "text/event-stream"
_CONNECTIONS_MAX: Final = 100
_DISCONNECT_POLL_S: Final = 1.0
# The page gives up sooner, after 30 s of silence.
_TIMEOUT: Final = aiohttp.ClientTimeout(connect=5, sock_read=35)


class NodeForwarder:
    """The handlers that pass a watch or a write on to the node that the path names."""

    _session: aiohttp.ClientSession

    def __init__(self, cluster: ClusterControl) -> None:
        self._cluster = cluster

    async def keep_session(self, app: web.Application) -> AsyncIterator[None]:
        """Own the connections to the nodes while the application runs."""
        # A write on a reused connection would be sent twice if that connection failed.
        connector = aiohttp.TCPConnector(limit=_CONNECTIONS_MAX, force_close=True)
        async with aiohttp.ClientSession(connector=connector, timeout=_TIMEOUT) as self._session:
            yield

    def node_of(self, request: web.Request) -> str:
        """The node that the path names. Raises `SettingError` if there is no such node."""
        node = request.match_info["node"]
        if node not in self._cluster.nodes:
            names = ", ".join(self._cluster.nodes)
            raise SettingError(f"unknown node {node!r:.40}; choose one of {names}")
        return node

    async def forward_write(self, request: web.Request) -> web.Response:
        key = request.match_info["key"]
        if key in (".", ".."):
            raise SettingError(f"the key {key!r} cannot be part of a URL; choose another key")
        node = self.node_of(request)
        url = f"{self._cluster.url(node)}{BUCKET_PATH}/keys/{quote(key, safe='')}/versions"
        body = await request.read()
        try:
            async with self._session.request(request.method, url, data=body) as reply:
                return await _copy_reply(reply)
        except (aiohttp.ClientError, TimeoutError) as error:
            raise _no_response_error(node) from error

    async def forward_watch(self, request: web.Request) -> web.StreamResponse:
        node = self.node_of(request)
        url = f"{self._cluster.url(node)}{BUCKET_PATH}/watch"
        headers = {"Accept": _EVENT_STREAM}
        try:
            async with self._session.get(url, params=request.query, headers=headers) as reply:
                if not reply.ok:
                    return await _copy_reply(reply)
                return await _stream_events(reply, request)
        except (aiohttp.ClientError, TimeoutError) as error:
            raise _no_response_error(node) from error


def _no_response_error(node: str) -> LabError:
    return LabError(f"{node} did not respond; if it is stopped, run `dynamo demo start {node}`")


async def _copy_reply(reply: aiohttp.ClientResponse) -> web.Response:
    return web.json_response(body=await reply.read(), status=reply.status, headers=HEADERS)


async def _stream_events(reply: aiohttp.ClientResponse, request: web.Request) -> web.StreamResponse:
    """Copy events until the node or the browser closes its connection."""
    response = web.StreamResponse(headers=HEADERS | {"Content-Type": reply.headers["Content-Type"]})
    with suppress(aiohttp.ClientError, ConnectionError, TimeoutError):
        await response.prepare(request)
        # aiohttp does not cancel a handler whose client has left.
        while request.transport and not reply.content.at_eof():
            try:
                async with asyncio.timeout(_DISCONNECT_POLL_S):
                    chunk = await reply.content.readany()
            except TimeoutError:
                if reply.content.exception():
                    raise
            else:
                await response.write(chunk)
    return response

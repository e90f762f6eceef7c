"""Forwards the requests of the shared list to the node of its pane.

The browser thus talks only to the demo's own origin. The nodes need not allow another origin, and
one forwarded port is enough for a remote demo. Only the list's bucket can be reached this way.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import quote

import aiohttp
from aiohttp import web

from chaos.clusters.control import ClusterControl
from chaos.clusters.real.conflicts import LIST_BUCKET
from chaos.demo.responses import HEADERS
from chaos.errors import SettingError
from dynamo.local.node_process import ProcessState

BUCKET: Final = LIST_BUCKET
BUCKET_PATH: Final = f"/buckets/{BUCKET}"

_API_HEADERS: Final = ("content-type", "etag", "idempotency-key", "if-", "x-dynamo-", "x-riak-")
_CONNECTIONS_MAX: Final = 100
_DISCONNECT_POLL_S: Final = 1.0
# The page gives up sooner, after 20 s of silence.
_TIMEOUT: Final = aiohttp.ClientTimeout(connect=5, sock_read=35)


class NodeForwarder:
    """Passes requests on to the node that the path names."""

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

    async def forward(self, request: web.Request) -> web.StreamResponse:
        """Send the request to its node, and copy the response."""
        node = self.node_of(request)
        path = BUCKET_PATH
        if (key := request.match_info.get("key")) is not None:
            if key in (".", ".."):
                raise SettingError(f"the key {key!r} cannot be part of a URL; choose another key")
            path += f"/keys/{quote(key, safe='')}"
        if endpoint := request.match_info.get("endpoint"):
            path += f"/{endpoint}"
        try:
            async with self._session.request(
                request.method,
                f"{self._cluster.url(node)}{path}",
                params=request.query,
                headers=_forwarded(request.headers),
                data=await request.read() or None,
            ) as reply:
                headers = HEADERS | _forwarded(reply.headers)
                if endpoint == "watch" and reply.ok:
                    return await _stream_events(
                        reply, request, headers, lambda: self._is_paused(node)
                    )
                return web.Response(body=await reply.read(), status=reply.status, headers=headers)
        except (aiohttp.ClientError, TimeoutError) as error:
            message = f"{node} did not respond; if it is stopped, run `dynamo demo start {node}`"
            raise web.HTTPServiceUnavailable(text=message, headers=HEADERS) from error

    def _is_paused(self, node: str) -> bool:
        process = self._cluster.nodes.get(node)
        return process is not None and process.state is ProcessState.PAUSED


def _forwarded(headers: Mapping[str, str]) -> dict[str, str]:
    """The headers of the store's API, without those of the browser or the connection."""
    return {name: text for name, text in headers.items() if name.lower().startswith(_API_HEADERS)}


async def _stream_events(
    reply: aiohttp.ClientResponse,
    request: web.Request,
    headers: Mapping[str, str],
    is_paused: Callable[[], bool],
) -> web.StreamResponse:
    """Copy events until the node or the browser closes its connection, or the node is paused.

    A paused node keeps its connection open, so the page would notice only after 20 s of silence.
    """
    response = web.StreamResponse(headers=headers)
    with suppress(aiohttp.ClientError, ConnectionError, TimeoutError):
        await response.prepare(request)
        # aiohttp does not cancel a handler whose client has left.
        while request.transport and not reply.content.at_eof() and not is_paused():
            try:
                async with asyncio.timeout(_DISCONNECT_POLL_S):
                    chunk = await reply.content.readany()
            except TimeoutError:
                if reply.content.exception():
                    raise
            else:
                await response.write(chunk)
    return response

"""The routes of the shared list: the page with two panes, and the example that each pane shows."""

import asyncio
import html
from contextlib import suppress
from importlib.resources import files
from typing import Final

from aiohttp import web

from chaos.clusters.control import ClusterControl
from chaos.demo.responses import HEADERS, page_response
from chaos.demo.shared_list.forwarding import BUCKET, BUCKET_PATH, NodeForwarder
from dynamo.errors import DynamoError
from dynamo.javascript_bundle import bundled_client

LIST_PATH: Final = "/list"

_STATIC: Final = files("chaos.demo.shared_list") / "static"
_EXAMPLE_NODE_URL: Final = "http://127.0.0.1:8098"
_DEFAULT_QUORUM: Final = 2
_PROPERTY_CHANGE_S_MAX: Final = 3.0


def add_shared_list(app: web.Application, cluster: ClusterControl) -> None:
    """Serve the two panes at `/list`, and the example for one node at `/list/NODE`."""
    forwarder = NodeForwarder(cluster)

    async def serve_panes(request: web.Request) -> web.Response:
        # The usual split separates the first half of the nodes from the rest.
        names = list(cluster.nodes)
        left_side = names[: len(names) // 2] or names
        page = (_STATIC / "panes.html").read_text("utf-8")
        page = page.replace("LEFT_SIDE", html.escape(",".join(left_side)))
        page = page.replace("LEFT_NODE", html.escape(names[0]))
        page = page.replace("RIGHT_NODE", html.escape(names[-1]))
        return page_response(page, extra_policy="frame-src 'self'")

    async def serve_example(request: web.Request) -> web.Response:
        node = forwarder.node_of(request)
        if len(cluster.nodes) // 2 < _DEFAULT_QUORUM:
            await _lower_quorums(cluster, node)
        page = (_STATIC / "list.html").read_text("utf-8")
        page = page.replace(_EXAMPLE_NODE_URL, f"./{node}")  # relative to `/list/NODE`
        for tag in ("<style", "<script"):
            page = page.replace(tag, f'{tag} nonce="NONCE"')
        return page_response(page, frame_ancestors="'self'")

    async def serve_module(request: web.Request) -> web.Response:
        # It is not fetched from the node, so that the pane of a stopped node can say what is wrong.
        source = bundled_client()
        return web.Response(text=source, content_type="text/javascript", headers=HEADERS)

    example = LIST_PATH + "/{node}"
    bucket = example + BUCKET_PATH
    item = bucket + "/keys/{key:[^/]+}"
    app.cleanup_ctx.append(forwarder.keep_session)
    app.add_routes(
        [
            web.get(LIST_PATH, serve_panes),
            web.get(example, serve_example),
            web.get(example + "/dynamo.js", serve_module),
            web.get(bucket + "/{endpoint:watch|retries}", forwarder.forward, allow_head=False),
            web.get(item + "/{endpoint:versions}", forwarder.forward, allow_head=False),
            web.post(item, forwarder.forward),
            web.post(item + "/{endpoint:versions|delete}", forwarder.forward),
        ]
    )


async def _lower_quorums(cluster: ClusterControl, node: str) -> None:
    """Let a single node serve the list, since a split of a small cluster leaves one alone."""
    # If the node is down, its pane reports that.
    with suppress(DynamoError, TimeoutError):
        async with asyncio.timeout(_PROPERTY_CHANGE_S_MAX), cluster.client(node) as client:
            await client.bucket(BUCKET).set_properties({"r": 1, "w": 1})

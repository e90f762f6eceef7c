"""The routes of the shared list: the page with two panes, and the example that each pane shows."""

import html
from importlib.resources import files
from typing import Final

from aiohttp import web

from chaos.clusters.control import ClusterControl
from chaos.demo.responses import page_response
from chaos.demo.shared_list.forwarding import BUCKET_PATH, NodeForwarder

LIST_PATH: Final = "/list"

_STATIC: Final = files("chaos.demo.shared_list") / "static"
_EXAMPLE_NODE_URL: Final = "http://127.0.0.1:8098"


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
        page = (_STATIC / "list.html").read_text("utf-8")
        # This URL is relative to the example's own, `/list/NODE`.
        page = page.replace(_EXAMPLE_NODE_URL, forwarder.node_of(request))
        for tag in ("<style", "<script"):
            page = page.replace(tag, f'{tag} nonce="NONCE"')
        return page_response(page, frame_ancestors="'self'")

    example = LIST_PATH + "/{node}"
    item = example + BUCKET_PATH + "/keys/{key:[^/]+}/versions"
    app.cleanup_ctx.append(forwarder.keep_session)
    app.add_routes(
        [
            web.get(LIST_PATH, serve_panes),
            web.get(example, serve_example),
            web.get(example + BUCKET_PATH + "/watch", forwarder.forward_watch, allow_head=False),
            web.put(item, forwarder.forward_write),
            web.delete(item, forwarder.forward_write),
        ]
    )

"""The demo's own HTTP server, which runs the subcommands of `dynamo demo` and serves the page.

It runs in the process that supervises the nodes, so the nodes need no route that injects faults.
"""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from chaos.clusters.control import ClusterControl
from chaos.clusters.local.ports import HOST, is_port_free
from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.demo.consistent_type import activate_consistent_type
from chaos.demo.page.routes import add_page
from chaos.errors import LabError, SettingError
from chaos.testing.control.verbs import run_verb
from dynamo.errors import DynamoError
from dynamo.net.browser_guard import refusal_reason

_ALLOWED_HOSTS: Final = frozenset({"localhost"})
_BODY_BYTES_MAX: Final = 64 * 1024
_STOP_S_MAX: Final = 0.2  # at shutdown, subcommands that run longer than this are cancelled


class RunningDemo(NamedTuple):
    """A running demo, and the address of its page.

    `why_no_consistent` says why it started without consistent buckets; "" if it has them.
    """

    cluster: ClusterControl
    url: str
    why_no_consistent: str


class _VerbRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    words: list[str]


@asynccontextmanager
async def start_demo(
    data_dir: Path,
    *,
    nodes: int | None = None,
    base_port: int | None = None,
    fresh: bool = False,
    say: LinePrinter = lambda line: None,
) -> AsyncIterator[RunningDemo]:
    """Run a cluster and the demo's server, whose port is one below n1's, or else any free port."""
    cluster = ClusterControl(
        data_dir, nodes=nodes, base_port=base_port, fresh=fresh, say=say, say_progress=say
    )
    async with cluster:
        why_no_consistent = await activate_consistent_type(next(iter(cluster.nodes.values())))
        app = _make_application(cluster, why_no_consistent)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=_STOP_S_MAX)
        await runner.setup()
        try:
            port = cluster.base_port - 1
            listener = socket.create_server((HOST, port if base_port and is_port_free(port) else 0))
            await web.SockSite(runner, listener).start()
            yield RunningDemo(
                cluster, f"http://{HOST}:{listener.getsockname()[1]}", why_no_consistent
            )
        finally:
            await runner.cleanup()


def _make_application(cluster: ClusterControl, why_no_consistent: str) -> web.Application:
    async def handle_verb(request: web.Request) -> web.Response:
        words = msgspec.json.decode(await request.read(), type=_VerbRequest).words
        return web.json_response({"message": await run_verb(cluster, words)})

    app = web.Application(middlewares=[_guard_middleware], client_max_size=_BODY_BYTES_MAX)
    app.router.add_post("/verbs", handle_verb)
    add_page(app, cluster, why_no_consistent)
    return app


@web.middleware
async def _guard_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    if reason := refusal_reason(request.headers, _ALLOWED_HOSTS):
        return web.json_response({"error": reason}, status=403)
    try:
        return await handler(request)
    except (SettingError, msgspec.DecodeError, UnicodeError) as error:
        return web.json_response({"error": str(error)}, status=400)
    except (LabError, DynamoError) as error:
        return web.json_response({"error": str(error)}, status=503)

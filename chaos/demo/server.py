"""The demo's own HTTP server, which runs the subcommands of `dynamo demo` and serves the page.

It runs in the process that supervises the nodes, so the nodes need no route that injects faults.
"""

import socket
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from chaos.clusters.control import ClusterControl
from chaos.clusters.host.ports import HOST, is_free
from chaos.clusters.proxies.toxiproxy.install import Say
from chaos.demo.page.routes import add_page
from chaos.errors import LabError, SettingError
from chaos.faults.fault import FaultSpec
from dynamo.errors import DynamoError
from dynamo.net.browser_guard import refusal_reason

_ALLOWED_HOSTS: Final = frozenset({"localhost"})
_BODY_BYTES_MAX: Final = 64 * 1024
_STOP_S_MAX: Final = 0.2  # at shutdown, subcommands that run longer than this are cancelled


class Demo(NamedTuple):
    """A running demo, and the address of its page."""

    cluster: ClusterControl
    url: str


class _VerbRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    verb: str
    sides: tuple[str, ...] = ()
    source: str = ""
    target: str = ""
    nodes: str = ""
    one_way: bool = False
    delay_ms: int = 0
    offset_s: float = 0.0

    def run(self, cluster: ClusterControl) -> Awaitable[str]:
        match self.verb:
            case "heal":
                return cluster.heal(self.source, self.target)
            case "start":
                return cluster.start(self.nodes)
            case "add":
                return cluster.add()
            case "leave":
                return cluster.leave(self.nodes)
            case "show":
                return _shown(cluster)
        groups = self.sides or (self.source or self.nodes, *filter(None, [self.target]))
        return cluster.make(
            FaultSpec.of(
                self.verb,
                *groups,
                one_way=self.one_way,
                delay_ms=self.delay_ms,
                offset_s=self.offset_s,
            )
        )


async def _shown(cluster: ClusterControl) -> str:
    rows = (f"{name:<4}{node.url}  {node.state}" for name, node in cluster.nodes.items())
    return "\n".join([*rows, await cluster.describe()])


@asynccontextmanager
async def running_demo(
    data_dir: Path,
    *,
    nodes: int | None = None,
    base_port: int | None = None,
    fresh: bool = False,
    say: Say = lambda line: None,
) -> AsyncIterator[Demo]:
    """Run a cluster and the demo's server, whose port is one below n1's, or else any free port."""
    cluster = ClusterControl(
        data_dir, nodes=nodes, base_port=base_port, fresh=fresh, say=say, say_progress=say
    )
    async with cluster:
        runner = web.AppRunner(_application(cluster), access_log=None, shutdown_timeout=_STOP_S_MAX)
        await runner.setup()
        try:
            port = cluster.base_port - 1
            listener = socket.create_server((HOST, port if base_port and is_free(port) else 0))
            await web.SockSite(runner, listener).start()
            yield Demo(cluster, f"http://{HOST}:{listener.getsockname()[1]}")
        finally:
            await runner.cleanup()


def _application(cluster: ClusterControl) -> web.Application:
    async def run_verb(request: web.Request) -> web.Response:
        verb = msgspec.json.decode(await request.read(), type=_VerbRequest)
        return web.json_response({"said": await verb.run(cluster)})

    app = web.Application(middlewares=[_guard_middleware], client_max_size=_BODY_BYTES_MAX)
    app.router.add_post("/verbs", run_verb)
    add_page(app, cluster)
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

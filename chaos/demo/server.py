"""The demo's own HTTP server, which runs the subcommands of `dynamo demo` and serves the page.

It runs in the process that supervises the nodes, so the nodes need no route that injects faults.
Any site may link to the page, which is static. Every other route rejects cross-site requests.
"""

import os
import socket
import warnings
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from chaos.clusters.control import ClusterControl
from chaos.clusters.local.ports import HOST, is_port_free
from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.demo.consistent_type import activate_consistent_type
from chaos.demo.page.routes import add_page
from chaos.demo.replica_count import apply_configured_n
from chaos.demo.shared_list.routes import add_shared_list
from chaos.errors import ClusterError, LabError, MeshError, SettingError
from chaos.testing.control.verbs import run_verb
from dynamo.errors import DynamoError
from dynamo.local.cluster_directory import SHARED
from dynamo.net.browser_guard import allowed_hosts_of, host_refusal_reason, refusal_reason
from dynamo.settings.schema import NodeConfig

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
    settings_file: Path | None = None,
    say: LinePrinter = lambda line: None,
) -> AsyncIterator[RunningDemo]:
    """Run a cluster and the demo's server, whose port is one below n1's, or else any free port."""
    # The page changes bucket properties during partitions on purpose.
    warnings.filterwarnings("ignore", "unconfirmed-change", module="chaos")
    cluster = ClusterControl(
        data_dir,
        nodes=nodes,
        base_port=base_port,
        fresh=fresh,
        settings_file=settings_file,
        say=say,
        say_progress=say,
    )
    async with cluster:
        node = next(iter(cluster.nodes.values()))
        why_no_consistent = await activate_consistent_type(node)
        if settings_file is not None:
            try:
                await apply_configured_n(cluster, has_consistent_type=not why_no_consistent)
            except DynamoError as error:
                say(
                    f"Warning: cannot apply n_val from {settings_file} to all bucket types: {error}"
                )
        port = cluster.base_port - 1
        address = HOST, port if base_port and is_port_free(port) else 0
        with socket.create_server(address) as listener:
            port = listener.getsockname()[1]
            guard = make_guard(page_hosts(node.config, port, os.environ), cluster.data_dir / SHARED)
            app = _make_application(cluster, why_no_consistent, guard)
            runner = web.AppRunner(app, access_log=None, shutdown_timeout=_STOP_S_MAX)
            await runner.setup()
            try:
                await web.SockSite(runner, listener).start()
                yield RunningDemo(cluster, f"http://{HOST}:{port}", why_no_consistent)
            finally:
                await runner.cleanup()


def page_hosts(config: NodeConfig, port: int, environment: Mapping[str, str]) -> frozenset[str]:
    """The host names of the page: those of the nodes, and its forwarded port in a codespace."""
    names = config.http_names
    codespace = environment.get("CODESPACE_NAME")
    if codespace and (domain := environment.get("GITHUB_CODESPACES_PORT_FORWARDING_DOMAIN")):
        names = (*names, f"{codespace}-{port}.{domain}")
    return allowed_hosts_of(replace(config, http_host=HOST, http_names=names)) or frozenset()


def make_guard(hosts: frozenset[str], settings: Path) -> Middleware:
    """A middleware that rejects unknown host names, and cross-site requests except for the page."""

    @web.middleware
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        is_page = request.path == "/" and request.method in ("GET", "HEAD")
        if host_refusal_reason(request.headers, hosts):
            reason: str | None = (
                f"The host name {request.headers['Host']!r:.100} is not allowed. Use localhost or"
                " an IP address, or stop the demo, add the name (without a port) to http_names in"
                f" the [node] section of {settings.parent.name}/{settings.name}, and restart it."
            )
        else:
            reason = None if is_page else refusal_reason(request.headers, hosts)
        if reason:
            return web.json_response({"error": reason}, status=403)
        return await handler(request)

    return guard


def _make_application(
    cluster: ClusterControl, why_no_consistent: str, guard: Middleware
) -> web.Application:
    async def handle_verb(request: web.Request) -> web.Response:
        words = msgspec.json.decode(await request.read(), type=_VerbRequest).words
        try:
            return web.json_response({"message": await run_verb(cluster, words)})
        except (ClusterError, MeshError, DynamoError) as error:
            cluster.record_failure(" ".join(words), error)
            raise

    app = web.Application(middlewares=[guard, _report_errors], client_max_size=_BODY_BYTES_MAX)
    app.router.add_post("/verbs", handle_verb)
    add_page(app, cluster, why_no_consistent)
    add_shared_list(app, cluster)
    return app


@web.middleware
async def _report_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except (SettingError, msgspec.DecodeError, UnicodeError) as error:
        return web.json_response({"error": str(error)}, status=400)
    except (LabError, DynamoError) as error:
        return web.json_response({"error": str(error)}, status=503)

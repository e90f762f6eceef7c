"""The routes of the page: its files, the state that it draws, and its controls."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec.structs import replace

from chaos.clusters.control import ClusterControl, FinishedCommand
from chaos.demo.consistent_type import activate_consistent_type
from chaos.demo.page.key import CommandResult, DemoKey, DemoRequest, send_key_request
from chaos.demo.page.load import BackgroundLoad, LoadChange
from chaos.demo.page.watch import NodePoller
from chaos.demo.responses import HEADERS, page_response

_STATIC: Final = files("chaos.demo.page") / "static"
_CONSOLE: Final = files("dynamo") / "http" / "console"
_FOLDERS: Final = {
    "/page": _STATIC,
    "/console/lib": _CONSOLE / "lib",
    "/console/styles": _CONSOLE / "styles",
}
_TYPES: Final = {"js": "text/javascript", "css": "text/css"}
_GOSSIP_DEMO_BUCKET: Final = "demo-news"
_TOUR_PROPERTIES: Final = {
    "sloppy_quorum": True,
    "notfound_ok": True,
    "node_confirms": 0,
    "pr": 0,
    "pw": 0,
}


def add_page(app: web.Application, cluster: ClusterControl, why_no_consistent: str) -> None:
    """Serve the page at `/`. Errors are left to the application's middleware."""
    page = _Page(cluster, why_no_consistent)
    app.cleanup_ctx.append(page.run_load)
    app.add_routes(
        [
            web.get("/", _index),
            web.get("/page/state", page.get_state),
            web.post("/page/watch", page.watch_key),
            web.post("/page/key", page.send_request),
            web.post("/page/news", page.start_gossip_demo),
            web.post("/page/reset-bucket", page.reset_bucket),
            web.post("/page/load", page.change_load),
            *_file_routes(),
        ]
    )


class _GossipDemoRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    node: str


class _Page:
    """The request handlers of the page, and the state that all browsers share."""

    def __init__(self, cluster: ClusterControl, why_no_consistent: str) -> None:
        self._cluster = cluster
        self._poller = NodePoller(cluster)
        self._load = BackgroundLoad(cluster, self._poller)
        self._load.why_no_consistent = why_no_consistent
        self._last: CommandResult | None = None
        self._last_command: FinishedCommand | None = None

    async def run_load(self, app: web.Application) -> AsyncIterator[None]:
        await self._load.read_settings()
        load = asyncio.create_task(self._load.run())
        yield
        load.cancel()
        with suppress(asyncio.CancelledError):
            await load
        await self._poller.close()

    async def get_state(self, request: web.Request) -> web.Response:
        poller = self._poller
        self._load.keep_running()
        await poller.refresh()
        self._note_last_command()
        cluster_state = self._cluster.current_state()
        reports = poller.reports
        if self._load.why_no_consistent and reports:  # the user may have upgraded the cluster
            node = self._cluster.nodes[min(reports)]
            self._load.why_no_consistent = await activate_consistent_type(node)
        all_serving = {
            name: replace(node, state="serving") for name, node in cluster_state.nodes.items()
        }
        healable = self._cluster.faults.healable_faults()
        throttles = self._cluster.faults.faults_by_direction(["throttle"])
        return _json(
            {
                "nodes": {
                    name: {
                        "state": node.state,
                        "url": node.url,
                        "report": reports.get(name),
                        "absence": "" if name in reports else poller.why_no_report(name),
                        "has_bad_disk": name in cluster_state.bad_disks,
                        "faults": [str(fault) for fault in healable if name in fault.nodes],
                    }
                    for name, node in cluster_state.nodes.items()
                },
                "groups": replace(cluster_state, nodes=all_serving).split_sides,
                "cuts": cluster_state.cuts,
                "delays": cluster_state.delays,
                "throttles": [
                    (way.source, way.target, fault.kb_per_s) for way, fault in throttles.items()
                ],
                "other_faults": cluster_state.others,
                "outages": poller.describe_outages(),
                "owners": [nodes[0] for nodes in poller.table.replicas] if poller.table else [],
                "repairs": self._cluster.repairs,
                "switches": self._cluster.switches,
                "rebalancing": self._cluster.last_rebalancing,
                "proxy": self._cluster.proxy_name,
                "proxy_url": self._cluster.proxy_url,
                "key": poller.key,
                "place": poller.place,
                "load": self._load.report(),
                "last": self._last,
            }
        )

    async def watch_key(self, request: web.Request) -> web.Response:
        await self._poller.watch_key(msgspec.json.decode(await request.read(), type=DemoKey))
        return _json({})

    async def send_request(self, request: web.Request) -> web.Response:
        asked = self._load.with_quorums(msgspec.json.decode(await request.read(), type=DemoRequest))
        return self._reply_with(await send_key_request(self._poller.client(asked.node), asked))

    async def start_gossip_demo(self, request: web.Request) -> web.Response:
        """Change a bucket property that has no effect, so that the page can show gossip at work."""
        node = msgspec.json.decode(await request.read(), type=_GossipDemoRequest).node
        news = time.time_ns() // 10**6 % 10**6
        bucket = self._poller.client(node).bucket(_GOSSIP_DEMO_BUCKET)
        await bucket.set_properties({"x_news": news})
        command = (
            f"dynamo bucket update {_GOSSIP_DEMO_BUCKET} '{{\"x_news\":{news}}}' --node {node}"
        )
        return self._reply_with(
            CommandResult(command, f"{node} changed a bucket property. Gossip now spreads it.")
        )

    async def reset_bucket(self, request: web.Request) -> web.Response:
        """Give a key's bucket the properties that the tour needs, and return them."""
        name = msgspec.json.decode(await request.read(), type=DemoKey)
        bucket = name.open_bucket(self._poller.client(next(iter(self._cluster.nodes))))
        await bucket.reset_properties()
        inherited = await bucket.properties()
        changes = {key: value for key, value in _TOUR_PROPERTIES.items() if inherited[key] != value}
        if inherited["conflict_policy"] not in ("causal", "siblings"):
            changes |= {"allow_mult": True, "last_write_wins": False}
        if changes and not name.consistent:
            await bucket.set_properties(changes)
        return _json(await bucket.properties())

    async def change_load(self, request: web.Request) -> web.Response:
        await self._load.change_settings(msgspec.json.decode(await request.read(), type=LoadChange))
        return _json({})

    def _note_last_command(self) -> None:
        history = self._cluster.history
        if history and history[-1] is not self._last_command:
            self._last_command = history[-1]
            self._last = CommandResult(*history[-1])

    def _reply_with(self, answer: CommandResult) -> web.Response:
        # Note any new `dynamo demo` command first, or the next poll would show it in place of this
        # newer result.
        self._note_last_command()
        self._last = replace(answer, values=(), trace=None, diagram=None)
        return _json(answer)


def _json(body: object) -> web.Response:
    return web.json_response(body=msgspec.json.encode(body), headers=HEADERS)


async def _index(request: web.Request) -> web.Response:
    return page_response((_STATIC / "index.html").read_text("utf-8"))


def _file_routes() -> Iterator[web.RouteDef]:
    """One fixed route for each script and stylesheet, so that no request can choose a file path."""
    for path, folder in _FOLDERS.items():
        for file in folder.iterdir():
            if media_type := _TYPES.get(file.name.rpartition(".")[2]):
                yield web.get(f"{path}/{file.name}", _file_handler(file, media_type))


def _file_handler(file: Traversable, media_type: str) -> Handler:
    async def serve(request: web.Request) -> web.Response:
        return web.Response(text=file.read_text("utf-8"), content_type=media_type, headers=HEADERS)

    return serve

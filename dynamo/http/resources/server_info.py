"""The handlers for `/`, `/ping` and `/stats`, which are about the server itself."""

import json
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from importlib.metadata import version
from typing import Final

from dynamo.api.api import Api
from dynamo.core.cluster.ring import Ring
from dynamo.core.figures import Figure, named
from dynamo.http.negotiation import form_for
from dynamo.http.paths import Target
from dynamo.http.reply import HTML, JSON, NOT_ACCEPTABLE, PLAIN, VARY, Reply, page
from dynamo.http.request import Request
from dynamo.http.resources.buckets import json_bytes
from dynamo.http.resources.last_minute import LastMinute
from dynamo.http.resources.machine import machine_figures
from dynamo.version import VERSION

RIAK_VERSION = "3.0.16"
"""The Riak release with this interface. Clients choose features by it."""

_RESOURCES = {
    "riak_kv_wm_buckets": "/buckets",
    "riak_kv_wm_bucket_type": "/types",
    "riak_kv_wm_keylist": "/buckets",
    "riak_kv_wm_object": "/buckets",
    "riak_kv_wm_ping": "/ping",
    "riak_kv_wm_preflist": "/buckets",
    "riak_kv_wm_props": "/buckets",
    "riak_kv_wm_stats": "/stats",
}
"""What `/` lists. Clients use the first path of a name, so paths of the old style are left out."""

_RESOURCE_LINKS = (
    "Link: " + ",".join(f'<{path}>; rel="{name}"' for name, path in _RESOURCES.items()) + "\r\n"
)
_RESOURCE_LIST = (
    "<html><body><ul>"
    + "".join(f'<li><a href="{path}">{name}</a></li>' for name, path in _RESOURCES.items())
    + "</ul></body></html>"
).encode()

_OK = Reply(200, HTML, b"OK")

_RECENT: Final = frozenset(
    {"vnode_gets", "vnode_puts", "read_repairs", "node_get_fsm_rejected", "node_put_fsm_rejected"}
)
"""Counts that `/stats` also shows for the last minute. The node itself counts the last minute of
the requests that it coordinates."""

_NOTHING_HERE: Final = dict.fromkeys(
    (
        "index_fsm_active",
        "pbc_active",
        "pbc_connects",
        "pbc_connects_total",
        "postcommit_fail",
        "precommit_fail",
        "skipped_read_repairs",
        "skipped_read_repairs_total",
        "vnode_counter_update",
        "vnode_counter_update_total",
        "vnode_index_reads",
        "vnode_index_reads_total",
        "vnode_index_writes",
        "vnode_index_writes_total",
        "vnode_map_update",
        "vnode_map_update_total",
        "vnode_set_update",
        "vnode_set_update_total",
    ),
    0,
)
"""Riak's figures for what does not exist here, so that charts show 0 instead of a gap."""

_VERSIONS: Final = {
    "riak_api_version": RIAK_VERSION,
    "riak_core_version": RIAK_VERSION,
    "riak_kv_version": RIAK_VERSION,
    "dynamo_version": VERSION,
    **{f"{name}_version": version(name) for name in ("aiohttp", "httptools", "lmdb")},
    "python_version": sys.version.partition(" ")[0],
}


class ServerInfo:
    """Handlers for paths about the server."""

    def __init__(
        self, api: Api, figures: Sequence[Figure], description: Callable[[], bytes]
    ) -> None:
        """Begin to count the last minute.

        Args:
            api: what is served.
            figures: what the HTTP interface counts.
            description: makes the OpenAPI document.
        """
        self._node = node = api.node
        self._figures = figures
        self._minute = LastMinute((*node.operations.figures, *figures), _RECENT)
        self._owned: tuple[Ring, str] | None = None
        self._description = description
        api.on_beat.append(self._minute.look)

    async def description(self, request: Request, target: Target, query: str) -> Reply:
        """GET of the description of this interface, in OpenAPI 3.1."""
        if form_for(request.headers, ("application/json", "application/vnd.oai.openapi+json")):
            return Reply(200, JSON + VARY, self._description())
        return NOT_ACCEPTABLE

    async def root(self, request: Request, target: Target, query: str) -> Reply:
        """GET of the list of resources. A browser that opens it is led to the console."""
        # `Accept` does not tell: Java's HTTP client asks for HTML first, too.
        if request.headers.get("Upgrade-Insecure-Requests") is not None:
            return page(303, "Location: console\r\n")
        form = form_for(request.headers, ("text/html", "application/json"))
        head = _RESOURCE_LINKS + "Vary: Accept\r\n"
        if form == "text/html":
            return Reply(200, HTML + head, _RESOURCE_LIST)
        return NOT_ACCEPTABLE if form is None else Reply(200, JSON + head, json_bytes(_RESOURCES))

    async def ping(self, request: Request, target: Target, query: str) -> Reply:
        """GET: the node serves. Before it has joined, the router refuses this."""
        return _OK

    async def stats(self, request: Request, target: Target, query: str) -> Reply:
        """GET of all figures."""
        form = form_for(request.headers, ("application/json", "text/plain"))
        if form is None:
            return NOT_ACCEPTABLE
        stats = self.everything()
        vary = "Vary: Accept\r\n"
        if form == "text/plain":
            pretty = json.dumps(stats, indent=4, sort_keys=True) + "\n"
            return Reply(200, PLAIN + vary, pretty.encode())
        return Reply(200, JSON + vary, json_bytes(stats))

    def everything(self) -> dict[str, object]:
        """All figures of `/stats`."""
        node = self._node
        return {
            **_NOTHING_HERE,
            **node.operations.read_stats(),
            **named(self._figures),
            **self._minute.counted(),
            **machine_figures(node.config.data_dir),
            **_VERSIONS,
            "nodename": node.config.node_id,
            "ring_creation_size": node.ring.partitions,
            "ring_ownership": self._ownership(),
            "storage_backend": "lmdb",
        }

    def _ownership(self) -> str:
        """The number of partitions of each owner, as an Erlang term; computed once per ring."""
        ring = self._node.ring
        if self._owned is None or self._owned[0] is not ring:
            owned = sorted(Counter(ring.owners()).items())
            terms = ",".join(f"{{'{node}',{partitions}}}" for node, partitions in owned)
            self._owned = (ring, f"[{terms}]")
        return self._owned[1]

"""The handlers for `/`, `/ping`, `/ready` and `/stats`, which are about the server itself."""

import json
from collections.abc import Callable

from dynamo.api.admin import AdminReports
from dynamo.api.readiness import FrontEnd, ReadinessCheck
from dynamo.errors import BadRequest
from dynamo.http.negotiation import negotiate_media_type
from dynamo.http.parameters import parse_query
from dynamo.http.paths import PathNames
from dynamo.http.reply import HTML, JSON, NOT_ACCEPTABLE, PLAIN, VARY, HttpReply, html_status_reply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.buckets import json_bytes

_RESOURCES = {
    "riak_kv_wm_buckets": "/buckets",
    "riak_kv_wm_bucket_type": "/types",
    "riak_kv_wm_counter": "/buckets",
    "riak_kv_wm_crdt": "/types",
    "riak_kv_wm_keylist": "/buckets",
    "riak_kv_wm_object": "/buckets",
    "riak_kv_wm_ping": "/ping",
    "riak_kv_wm_preflist": "/buckets",
    "riak_kv_wm_props": "/buckets",
    "riak_kv_wm_stats": "/stats",
}
"""The resources that `GET /` lists.

Riak's clients use the first path listed for a name, so the old `/riak` paths are left out.
"""

_RESOURCE_LINKS = (
    "Link: " + ",".join(f'<{path}>; rel="{name}"' for name, path in _RESOURCES.items()) + "\r\n"
)
_RESOURCE_LIST = (
    "<html><body><ul>"
    + "".join(f'<li><a href="{path}">{name}</a></li>' for name, path in _RESOURCES.items())
    + "</ul>\n<p>To read or write a key as JSON, GET or PUT /buckets/BUCKET/keys/KEY/versions."
    + " /openapi.json describes all routes.</p></body></html>\n"
).encode()

_OK = HttpReply(200, HTML, b"OK")


class ServerInfoHandlers:
    """Handlers for paths about the server."""

    def __init__(
        self, admin: AdminReports, readiness: ReadinessCheck, description: Callable[[], bytes]
    ) -> None:
        """`description` makes the OpenAPI document."""
        self._admin = admin
        self._readiness = readiness
        self._description = description

    async def openapi_document(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """GET of the description of this interface, in OpenAPI 3.1."""
        if negotiate_media_type(
            request.headers, ("application/json", "application/vnd.oai.openapi+json")
        ):
            return HttpReply(200, JSON + VARY, self._description())
        return NOT_ACCEPTABLE

    async def root(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of the list of resources. A browser that opens it is led to the console."""
        # `Accept` cannot identify a browser: Java's HTTP client also asks for HTML first.
        if request.headers.get("Upgrade-Insecure-Requests") is not None:
            return html_status_reply(303, "Location: console\r\n")
        form = negotiate_media_type(request.headers, ("text/html", "application/json"))
        head = _RESOURCE_LINKS + "Vary: Accept\r\n"
        if form == "text/html":
            return HttpReply(200, HTML + head, _RESOURCE_LIST)
        return (
            NOT_ACCEPTABLE if form is None else HttpReply(200, JSON + head, json_bytes(_RESOURCES))
        )

    async def ping(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET /ping: 200 if the node serves. Before it has joined, the router answers 503."""
        return _OK

    async def ready(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET /ready: 200 if the node serves and has its data.

        With the query parameter `quorum`, the node must also reach enough replicas.
        """
        front_end = parse_query(query).get("quorum")
        if front_end not in (None, *FrontEnd):
            raise BadRequest(f"quorum must be {' or '.join(FrontEnd)}, got {front_end!r:.80}")
        await self._readiness.require_ready(FrontEnd(front_end) if front_end else None)
        return _OK

    async def stats(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of all metrics."""
        form = negotiate_media_type(request.headers, ("application/json", "text/plain"))
        if form is None:
            return NOT_ACCEPTABLE
        stats = self._admin.statistics.read()
        vary = "Vary: Accept\r\n"
        if form == "text/plain":
            pretty = json.dumps(stats, indent=4, sort_keys=True) + "\n"
            return HttpReply(200, PLAIN + vary, pretty.encode())
        return HttpReply(200, JSON + vary, json_bytes(stats))

"""Finds the handler for a request, by resource and method, and refuses what no handler may see."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from dynamo.core.figures import Figure
from dynamo.errors import NotReady
from dynamo.http.browser_guard import hosts_of, refusal
from dynamo.http.description import Description
from dynamo.http.failures import WRITING
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.reply import NO_PATH, NOT_IMPLEMENTED, Reply, Stream, at_once, page, text
from dynamo.http.request import Request
from dynamo.http.resources.admin import Admin
from dynamo.http.resources.bucket_types import BucketTypes
from dynamo.http.resources.buckets import Buckets
from dynamo.http.resources.cluster import ClusterChanges
from dynamo.http.resources.console import console_file, console_page
from dynamo.http.resources.metrics import Metrics
from dynamo.http.resources.objects import Objects
from dynamo.http.resources.placement import PlacementReport
from dynamo.http.resources.preflist import Preflist
from dynamo.http.resources.reports import ClusterReports
from dynamo.http.resources.server_info import ServerInfo
from dynamo.http.routes import Resource, Target, resolve, split_query
from dynamo.node.node import Node

PROPERTIES_BYTES_MAX: Final = 128 * 1024
"""Size of a body with bucket properties. A bucket may have 64 KiB of them; decoding, checking and
encoding that much JSON blocks the event loop for some milliseconds."""

_PROPERTIES_AT_ONCE: Final = 64

_KNOWN_METHODS: Final = WRITING | {"GET", "HEAD", "OPTIONS", "TRACE", "CONNECT"}
_STATIC: Final = frozenset({Resource.CONSOLE, Resource.CONSOLE_FILE})
"""These hold no data and change nothing, so other sites, such as other nodes, may link to them."""

_ALWAYS_THERE: Final = frozenset(
    {
        *_STATIC,
        Resource.ADMIN_ME,
        Resource.ROOT,
        Resource.STATS,
        Resource.METRICS,
        Resource.DESCRIPTION,
        Resource.ADMIN_MEMBERS,
        Resource.ADMIN_RING,
        Resource.ADMIN_LOCATE,
        Resource.ADMIN_LOCAL,
        Resource.ADMIN_TOMBSTONES,
        Resource.ADMIN_HINTS,
        Resource.ADMIN_HINTS_WAIT,
    }
)
"""Reports about the node itself, which it gives before it has joined."""

Handler = Callable[[Request, Target, str], Awaitable[Reply | Stream]]


class Router:
    """The handlers of all resources."""

    def __init__(
        self,
        node: Node,
        info: ServerInfo,
        figures: Sequence[Figure],
        *,
        reading_bytes_max: int,
    ) -> None:
        """Build them.

        Args:
            node: whose interface this is.
            info: handlers of `/`, `/ping` and `/stats`.
            figures: what the HTTP interface counts.
            reading_bytes_max: size of all objects that are arriving, together.
        """
        self._node = node
        self._guard = partial(refusal, hosts=hosts_of(node.config))
        bodies = BodyReader(
            body_bytes_max=node.config.object_bytes_max, reading_bytes_max=reading_bytes_max
        )
        small_bodies = BodyReader(
            body_bytes_max=PROPERTIES_BYTES_MAX,
            reading_bytes_max=_PROPERTIES_AT_ONCE * PROPERTIES_BYTES_MAX,
        )
        objects = Objects(node, bodies)
        buckets = Buckets(node, small_bodies)
        admin = Admin(node)
        own = {
            "stats": info.everything,
            "hints": admin.own_hints,
            "tombstones": admin.own_tombstones,
        }
        reports = ClusterReports(node, figures, own)
        cluster = ClusterChanges(node, small_bodies)
        types = BucketTypes(node, small_bodies)
        metrics = Metrics((*node.operations.figures, *figures), node.config.node_id)
        properties = {**_get(buckets.read_properties), "PUT": buckets.change_properties}
        self._handlers: Mapping[Resource, Mapping[str, Handler]] = {
            Resource.ROOT: _get(info.root),
            Resource.PING: _get(info.ping),
            Resource.STATS: _get(info.stats),
            Resource.METRICS: _get(metrics.scrape),
            Resource.DESCRIPTION: _get(Description().read),
            Resource.OBJECT: {
                **_get(objects.read),
                "POST": objects.store,
                "PUT": objects.store,
                "DELETE": objects.delete,
            },
            Resource.PREFLIST: _get(Preflist(node).read),
            Resource.KEYS: {**_get(buckets.keys), "POST": objects.store},
            Resource.BUCKETS: _get(buckets.buckets),
            Resource.OLD_BUCKET: {
                **_get(buckets.keys),
                "PUT": buckets.change_properties,
                "POST": objects.store,
            },
            Resource.BUCKET_PROPERTIES: {**properties, "DELETE": buckets.reset_properties},
            Resource.TYPE_PROPERTIES: properties,
            Resource.CONSOLE: _get(console_page),
            Resource.CONSOLE_FILE: _get(console_file),
            Resource.ADMIN_REPORT: _get(reports.read),
            Resource.ADMIN_COPIES: _get(reports.copies),
            Resource.ADMIN_ME: _get(reports.rights),
            Resource.ADMIN_MEMBERS: _get(admin.members),
            Resource.ADMIN_MEMBER: {"DELETE": admin.remove},
            Resource.ADMIN_RING: _get(admin.ring),
            Resource.ADMIN_PLACEMENT: _get(PlacementReport(node).read),
            Resource.ADMIN_CLUSTER: _get(cluster.status),
            Resource.ADMIN_CLUSTER_PLANS: {"POST": cluster.plan},
            Resource.ADMIN_CLUSTER_COMMIT: {"POST": cluster.commit},
            Resource.ADMIN_CLUSTER_ABORT: {"POST": cluster.abort},
            Resource.ADMIN_LOCATE: _get(admin.locate),
            Resource.ADMIN_LOCAL: _get(admin.local),
            Resource.ADMIN_HINTS: _get(admin.hints),
            Resource.ADMIN_HINTS_WAIT: {"POST": admin.wait_for_hints},
            Resource.ADMIN_DIVERGENCE: _get(admin.divergence),
            Resource.ADMIN_TOMBSTONES: _get(admin.tombstones),
            Resource.ADMIN_BUCKET_TYPES: _get(types.list),
            Resource.ADMIN_BUCKET_TYPE: {**_get(types.status), "PUT": types.create},
            Resource.ADMIN_BUCKET_TYPE_ACTIVATE: {"POST": types.activate},
        }

    def reply(self, request: Request) -> Awaitable[Reply | Stream]:
        """Answer a request, or say why there is no handler for it.

        Raises:
            NotReady: this node has not joined yet.
            DynamoError: the handler failed.
        """
        path, query = split_query(request.raw_path)
        route = resolve(path)
        if route is None:
            return at_once(NO_PATH)
        resource, target = route
        handlers = self._handlers[resource]
        handler = handlers.get(request.method)
        if handler is None:
            if request.method not in _KNOWN_METHODS:
                return at_once(NOT_IMPLEMENTED)
            return at_once(page(405, f"Allow: {', '.join(_advertised(resource, handlers))}\r\n"))
        refused = request.derived[self._guard]
        if refused is not None and resource not in _STATIC:
            return at_once(text(403, f"{refused}\n"))
        if not self._node.serving and resource not in _ALWAYS_THERE:
            raise NotReady("joining")
        return handler(request, target, query)


def _get(handler: Handler) -> dict[str, Handler]:
    return {"HEAD": handler, "GET": handler}


def _advertised(resource: Resource, handlers: Mapping[str, Handler]) -> list[str]:
    """The methods for `Allow`.

    As in Riak, lists of keys leave out POST, although it stores an object there.
    """
    lists = resource in (Resource.KEYS, Resource.OLD_BUCKET)
    return [method for method in handlers if not (lists and method == "POST")]

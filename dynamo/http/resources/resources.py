"""Builds all HTTP handlers of a node. Each route names one of them."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar, cast

from dynamo.api.api import Api
from dynamo.core.bulk import bulk
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import PathNames
from dynamo.http.reply import HttpReply, StreamedReply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.admin import AdminHandlers
from dynamo.http.resources.bucket_types import BucketTypeHandlers
from dynamo.http.resources.buckets import BucketHandlers
from dynamo.http.resources.bulk import BulkHandlers
from dynamo.http.resources.cluster import ClusterChangeHandlers
from dynamo.http.resources.datatypes import OPERATIONS_BYTES_MAX, DatatypeHandlers
from dynamo.http.resources.metrics import MetricsHandler
from dynamo.http.resources.objects import ObjectHandlers
from dynamo.http.resources.queries import QueryHandlers
from dynamo.http.resources.ranges import RangeHandlers
from dynamo.http.resources.server_info import ServerInfoHandlers
from dynamo.http.resources.transactions import TransactionHandlers
from dynamo.http.resources.users import UserHandlers
from dynamo.http.resources.versions import VersionHandlers

PROPERTIES_BYTES_MAX: Final = 128 * 1024
"""The largest request body with bucket properties.

A bucket may have 64 KiB of them. Decoding, checking and encoding that much JSON blocks the event
loop for some milliseconds.
"""

_T = TypeVar("_T")

Handler = Callable[[HttpRequest, PathNames, str], Awaitable[HttpReply | StreamedReply]]
"""Answers a request. It gets the names in the path, and the query."""


class ResourceHandlers:
    """The handlers, by subject."""

    def __init__(self, api: Api, description: Callable[[], bytes]) -> None:
        """`description` builds `/openapi.json`."""
        bodies = BodyReader(api.memory, api.config.object_bytes_max)
        small_bodies = BodyReader(api.memory, PROPERTIES_BYTES_MAX)
        operations = BodyReader(api.memory, OPERATIONS_BYTES_MAX)
        self.objects = ObjectHandlers(api, bodies)
        self.datatypes = DatatypeHandlers(api, self.objects, operations)
        json_bodies = BodyReader(api.memory, bulk.BYTES_MAX)
        self.versions = VersionHandlers(api, self.objects, json_bodies)
        self.bulk = BulkHandlers(api, json_bodies)
        self.transactions = TransactionHandlers(api, json_bodies)
        self.buckets = BucketHandlers(api, small_bodies)
        self.queries = QueryHandlers(api, self.buckets.buffered_lists)
        self.ranges = RangeHandlers(api)
        self.types = BucketTypeHandlers(api, small_bodies)
        self.cluster = ClusterChangeHandlers(api, small_bodies)
        self.info = ServerInfoHandlers(api.admin, api.readiness, description)
        self.metrics = MetricsHandler(
            api.admin.statistics.metrics, api.config.node_id, api.admin.health_if_known
        )
        self.users = UserHandlers(api, small_bodies)
        self.admin = AdminHandlers(api)
        self.reports = api.admin
        self._api = api
        self._of_features = dict[object, object]()

    def of_feature(self, handlers: Callable[[Api], _T]) -> _T:
        """The handlers of an optional feature, which are built for its first route."""
        if handlers not in self._of_features:
            self._of_features[handlers] = handlers(self._api)
        return cast("_T", self._of_features[handlers])

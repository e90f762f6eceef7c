"""The routes of the store itself. Each optional feature adds its own."""

from collections.abc import Iterable, Mapping, Sequence
from typing import ClassVar, Final

from dynamo.api.api import ApiFeature
from dynamo.http.openapi.parts import Json
from dynamo.http.routes import (
    admin,
    buckets,
    bulk,
    datatypes,
    objects,
    server,
    transactions,
    users,
    versions,
)
from dynamo.http.routes.route import HttpRoute

STORE_ROUTES: Final = (
    *server.routes(),
    *buckets.routes(),
    *objects.routes(),
    *versions.routes(),
    *bulk.routes(),
    *transactions.routes(),
    *datatypes.routes(),
    *admin.routes(),
    *users.routes(),
)


class HttpFeature(ApiFeature):
    """A feature with HTTP routes. `schemas` has the JSON Schemas to which they refer, by name."""

    routes: ClassVar[Sequence[HttpRoute]] = ()
    schemas: ClassVar[Mapping[str, Json]] = {}


def routes_with(features: Iterable[type[ApiFeature]]) -> list[HttpRoute]:
    """All routes of a node that has these features."""
    routes = list(STORE_ROUTES)
    for feature in features:
        if issubclass(feature, HttpFeature):
            routes += feature.routes
    return routes

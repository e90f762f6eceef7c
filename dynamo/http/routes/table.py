"""The routes of the store itself. Each optional feature adds its own."""

from collections.abc import Iterable
from typing import Final

from dynamo.api.api import Feature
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


def routes_with(features: Iterable[type[Feature]]) -> list[HttpRoute]:
    """All routes of a node that has these features."""
    return [*STORE_ROUTES, *(route for feature in features for route in feature.routes)]
